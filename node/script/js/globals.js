// The module "berth/globals": gives time and randomness to decisions only. Packages also read both while they load, and then
// get the time 0 and a fixed sequence. Some also read them later without need, which `timeless` allows.

import { withTextParsed } from "berth/parsing";
import { isStrict, native, parse, stringify } from "berth/shared";

/** @type {number | null} The time of the decision that is running. */
let decidedAt = null;

/** @type {(now: number | null) => number | null} Returns the earlier time. */
export function setTime(now) {
  const before = decidedAt;
  decidedAt = now;
  return before;
}

/** The machine's clock. It only serves to expose a function that depends on the time, and never reaches a result. */
export const presentTime = Date.now;

/** Deployments of release 0.2.0 have no clock then. */
let isLoading = native.isStrict;

export function endLoading() {
  isLoading = false;
}

/**
 * Runs `work` as if in a decision at this time, or in none. While the modules load, its random values are predictable, so its results
 * must not be used.
 * @type {<Result>(time: number | null, work: () => Result) => Result}
 */
export function pretend(time, work) {
  const before = decidedAt;
  decidedAt = time;
  try {
    return work();
  } finally {
    decidedAt = before;
  }
}

/**
 * All commands run between these times, which differ in every field. But a time zone has the same offset at both, by which packages
 * choose one for the hour that occurs twice.
 */
const [EARLY, LATE] = [Date.UTC(2025, 0, 1), Date.UTC(2196, 10, 20, 13, 37, 42, 123)];
/** A time zone with summer time has its other offset then. */
const MIDYEAR = Date.UTC(2025, 6, 1);
/** @type {number | null} The time that `timeless` shows. */
let shown = null;
/** @type {Error | null} Has the place where the running function has first read that time. */
let reading = null;
/** @type {Error | null} The same for a random number. */
let drawing = null;
/** The random numbers of `timeless` begin at 0. Mirrored, they begin just below 1. */
let [draws, isMirrored] = [0, false];
/** @type {Error | null} Once this is set, the runtime is replaced, because a package may have cached what it made of the error. */
let refusal = null;
let isRepeating = false;

export const isRepetition = () => isRepeating;
export const hasRefused = () => refusal !== null;

/** Fails a call in which anything was refused, even if the script has caught the error. */
export function throwRefusal() {
  if (refusal !== null) throw refusal;
}

/**
 * @template Result
 * @typedef {(input: any) => Result} Work
 */
/**
 * @template Result
 * @typedef {(result: Result) => unknown} TextOf
 */

/**
 * Runs a function other than `decide` with a fixed clock and fixed random numbers, so that a replay or another node gets the same
 * result. If it reads one of them, it runs again with another, and must give the same text. It must also do so at `time`, which
 * is that of its command, or the present. `work` gets `input`, which saves a frequent caller from making a closure.
 * @type {<Result>(time: number | null, work: Work<Result>, input?: unknown, textOf?: TextOf<Result>) => Result}
 */
export function timeless(time, work, input, textOf) {
  if (!isStrict) return work(input);
  reading = drawing = null;
  try {
    const result = runAt(EARLY, false, work, input);
    if (reading !== null || drawing !== null) repeat(time, work, input, textOf ?? String, result);
    return result;
  } finally {
    shown = null;
    isRepeating = false;
  }
}

/**
 * Begins or ends the first run of `timeless`, for a function that Rust calls. True if that has read the clock or a random number.
 * @type {(begins: boolean) => boolean}
 */
export function setTimeless(begins) {
  if (!begins) {
    shown = null;
    return reading !== null || drawing !== null;
  }
  shown = EARLY;
  reading = drawing = null;
  draws = 0;
  return (isMirrored = false);
}

/**
 * Like `timeless`, for a first run that Rust has begun. `finish` does the rest of that.
 * @type {<Result>(time: number, work: Work<Result>, input: unknown, textOf: TextOf<Result>, finish: () => Result) => Result}
 */
export function resumeTimeless(time, work, input, textOf, finish) {
  shown = EARLY;
  try {
    const result = finish();
    if (reading !== null || drawing !== null) repeat(time, work, input, textOf, result);
    return result;
  } finally {
    shown = null;
    isRepeating = false;
  }
}

/** @type {<Result>(time: number | null, work: Work<Result>, input: unknown, textOf: TextOf<Result>, result: Result) => void} */
function repeat(time, work, input, textOf, result) {
  isRepeating = true;
  const text = textOf(result);
  const textAt = (/** @type {number} */ other, mirrors = false) => textOf(runAt(other, mirrors, work, input));
  refuseUnless(reading, () => textAt(LATE) === text);
  refuseUnless(drawing, () => textAt(EARLY, true) === text);
  // Deployments of release 0.7.0 are tried at that time only in development.
  const triesTime = time !== null && (native.isGuarded || native.isDevelopment);
  if (triesTime) refuseUnless(reading, () => holdsAt(time, text, textAt));
}

/** @type {<Result>(time: number, mirrors: boolean, work: Work<Result>, input: unknown) => Result} */
function runAt(time, mirrors, work, input) {
  shown = time;
  draws = 0;
  isMirrored = mirrors;
  return work(input);
}

/** @type {(use: Error | null, isSame: () => boolean) => void} */
function refuseUnless(use, isSame) {
  if (use === null) return;
  const earlier = refusal;
  // It stays if the repetition throws.
  refusal ??= use;
  if (isSame()) refusal = earlier;
  throwRefusal();
}

/**
 * Exposes a test such as "is it today?", which is false at both fixed times. A package's result may follow the season, because
 * packages choose by the season for the hour that occurs twice, and either choice is valid.
 * @type {(time: number, text: unknown, textAt: (time: number) => unknown) => boolean}
 */
function holdsAt(time, text, textAt) {
  const present = textAt(time);
  if (present === text) return true;
  if (native.isGuarded && ownCaller(/** @type {Error} */ (reading)) !== null) return false;
  return present === textAt(MIDYEAR);
}

/** @type {(what: string) => string} */
const advice = (what) => `${what} works only in decide; put the value into an event there`;

/** The place of the call that has led into the built-in modules, or null if that call is in a package. */
function ownCaller(/** @type {Error} */ error) {
  const isScript = (/** @type {string} */ frame) =>
    /:\d+:\d+\)?$/.test(frame) && !/[ (](berth(\/\w+)?|<\w+>):\d/.test(frame);
  return parse(native.placeIn(String(error.stack).split("\n").find(isScript) ?? ""));
}

/** @type {(error: Error, source: string, what: string) => Error} */
function explain(error, source, what) {
  const cause =
    ownCaller(error) === null
      ? "first read by a package that is called here; call it in decide, and put the value into an event"
      : `but ${advice(what)}`;
  error.message = `the result depends on ${source}, ${cause}`;
  return error;
}

/** @type {(what: string) => number} */
function now(what) {
  if (shown !== null) {
    reading ??= explain(new Error(what), "the clock", what);
    return shown;
  }
  checkAllowed(what);
  if (decidedAt !== null) return decidedAt;
  const error = new Error(`${what} has no time while modules load; read the clock in decide`);
  if (native.isGuarded && ownCaller(error) !== null) throw error;
  return 0;
}

/** @type {(what: string, isSecret?: boolean) => void} */
function checkAllowed(what, isSecret = false) {
  if (decidedAt !== null || (isLoading && !isSecret)) return;
  const error = new Error(advice(what));
  if (native.isStrict && !isLoading) refusal ??= error;
  throw error;
}

export const randomId = () => (checkAllowed("randomId()", true), native.randomId());

export function random() {
  if (shown === null) return (checkAllowed("Math.random()"), native.random());
  drawing ??= explain(new Error("Math.random()"), "a random number", "Math.random()");
  // Steps of the golden ratio spread evenly, so a search for an unused number ends.
  const value = (draws++ * 0.618_033_988_749_895) % 1;
  return isMirrored ? 1 - Number.EPSILON - value : value;
}

/** @type {(what: string, count: number) => Uint8Array} */
export function randomBytes(what, count) {
  if (!native.runsKinds) return Uint8Array.from({ length: count }, () => Math.random() * 256);
  checkAllowed(what, true);
  let digits = "";
  while (digits.length < 2 * count) digits += native.randomId();
  return /** @type {any} */ (Uint8Array).fromHex(digits.slice(0, 2 * count));
}

// The engine looks at its clock only every 10,000 steps, and each of these steps can take milliseconds.
JSON.parse = (text, reviver) => (native.checkTime(), parse(text, reviver));
JSON.stringify = (value, replacer, space) => (native.checkTime(), stringify(value, replacer, space));

if (native.runsKinds) {
  const RealDate = Date;
  RealDate.now = () => now("Date.now()");
  globalThis.Date = RealDate.prototype.constructor = new Proxy(RealDate, {
    construct: (target, values, newTarget) =>
      Reflect.construct(target, values.length > 0 ? withTextParsed(values) : [now("new Date()")], newTarget),
    apply: () => new RealDate(now("Date()")).toString(),
  });
  Math.random = random;
}

// With `Promise.resolve().then(work)`, a package such as Effect puts off work that it then does at once. What runs after a function
// cannot change its result, so that callback is dropped. Waiting for it, like any other use of a promise, still fails the call.
if (native.runsKinds && native.isUniform) {
  const plainResolve = Promise.resolve;
  /** @type {any} */ (Promise).resolve = function resolve(/** @type {any} */ value = undefined) {
    const promise = plainResolve.call(this, value);
    if (value !== undefined || isLoading || ownCaller(new Error()) !== null) return promise;
    // oxlint-disable-next-line unicorn/no-thenable -- It is a promise.
    return Object.defineProperty(promise, "then", { value: () => plainResolve.call(Promise, undefined) });
  };
}
