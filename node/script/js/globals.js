// The module "berth/globals": adds `console`, and gives time and randomness to decisions only. Packages also read both while
// they load, and then get the time 0 and a fixed sequence.

import { native, parse, stringify } from "berth/shared";

/** @type {number | null} The time of the decision that is running. */
let decidedAt = null;

export function setTime(now) {
  decidedAt = now;
}

/** Deployments of release 0.2.0 have no clock then. */
let isLoading = native.isStrict;

export function endLoading() {
  isLoading = false;
}

/**
 * Runs `work` as if in a decision, while the modules load. Its random values are predictable, so its results must not be used.
 * @type {<Result>(time: number, work: () => Result) => Result}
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

function now(what, isSecret = false) {
  if (decidedAt !== null) return decidedAt;
  if (isLoading && !isSecret) return 0;
  throw new Error(`${what} works only in decide; put the value into an event there`);
}

export const randomId = () => (now("randomId()", true), native.randomId());
export const random = () => (now("Math.random()"), native.random());

/** @type {(what: string, count: number) => Uint8Array} */
export function randomBytes(what, count) {
  if (!native.runsKinds) return Uint8Array.from({ length: count }, () => Math.random() * 256);
  now(what, true);
  let digits = "";
  while (digits.length < 2 * count) digits += native.randomId();
  return /** @type {any} */ (Uint8Array).fromHex(digits.slice(0, 2 * count));
}

function show(value) {
  if (typeof value === "string") return value;
  if (value instanceof Error) return `${value}\n${value.stack}`;
  try {
    return (typeof value === "object" && stringify(value)) || String(value);
  } catch {
    return Object.prototype.toString.call(value);
  }
}

const logger =
  (isWarning) =>
  (...values) =>
    native.log(isWarning, values.map(show).join(" "));
globalThis.console = {
  debug: logger(false),
  log: logger(false),
  info: logger(false),
  warn: logger(true),
  error: logger(true),
};

// The engine looks at its clock only every 10,000 steps, and each of these steps can take milliseconds.
JSON.parse = (text, reviver) => (native.checkTime(), parse(text, reviver));
JSON.stringify = (value, replacer, space) => (native.checkTime(), stringify(value, replacer, space));

if (native.runsKinds) {
  const RealDate = Date;
  RealDate.now = () => now("Date.now()");
  globalThis.Date = RealDate.prototype.constructor = new Proxy(RealDate, {
    construct: (target, values, newTarget) =>
      Reflect.construct(target, values.length > 0 ? values : [now("new Date()")], newTarget),
    apply: () => new RealDate(now("Date()")).toString(),
  });
  Math.random = random;
}
