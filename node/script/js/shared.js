// The module "berth/shared": what the other built-in modules have in common, above all the writing of JSON.

/** The functions that the engine provides. */
export const native = globalThis.berthNative;
delete globalThis.berthNative;

/** Every decision reads these several times, and a constant costs less than a member. */
export const { isDevelopment, isStrict, isUniform } = native;

// Scripts get wrappers of these.
export const { parse, stringify } = JSON;
const { hasOnly } = native;
const { rawJSON } = /** @type {any} */ (JSON);

const { getPrototypeOf, keys, prototype: plainObject } = Object;
const { isArray, prototype: plainArray } = Array;
const { MAX_SAFE_INTEGER } = Number;

/** Deeper values are refused, so a cycle is too. */
export const DEPTH_MAX = 100;
const CUTTING = "cut texts with Array.from(text), or call toWellFormed() on the part";

/**
 * A map's method `get`, for lookups in every decision. Once the prototypes are sealed, each use of a method calls an accessor first.
 * @type {<Key, Value>(map: Map<Key, Value>) => (key: Key) => Value | undefined}
 */
export const lookupIn = (map) => map.get.bind(map);

export class Rejection {
  constructor(code, detail) {
    if (typeof code !== "string") throw new TypeError("the code of a rejection must be a string");
    this.rejected = code;
    this.detail = String(detail);
  }
}

/** A definition or a result that breaks a rule. */
export class Mistake extends Error {
  /** `culprit` is the function that has returned the result. */
  constructor(message, culprit) {
    super(message);
    this.name = "Mistake";
    this.isPlaced = false;
    this.setPlace(placeOf(culprit));
  }

  setPlace(place) {
    if (place === null) return;
    this.stack = `    at ${place.file}:${place.line}:${place.column}\n`;
    this.isPlaced = true;
  }
}

/** Where a function is defined in the user's own files, or null. */
export const placeOf = (code) =>
  code?.fileName ? parse(native.placeIn(`at f (${code.fileName}:${code.lineNumber}:${code.columnNumber})`)) : null;

/** The warnings that this runtime has given. Their texts quote no values, so the code bounds their number. */
const given = new Set();

/** Warns once about a likely mistake. */
export function warn(place, text) {
  const line = place === null ? text : `${place.file}:${place.line}:${place.column}: ${text}`;
  if (!given.has(line)) native.advise(line);
  given.add(line);
}

/** @type {((object: object) => void) | null} Sees each array and object that is written. */
export let watcher = null;

/** @type {(watch: (object: object) => void) => void} */
export function setWatcher(watch) {
  watcher = watch;
}

/**
 * The JSON of a value at this depth, in one native pass. Undefined if it has anything but plain data, such as a draft. Frequent callers
 * try it before `write`, so that they need not build the text for a mistake.
 * @type {(value: unknown, depth: number, watch: typeof watcher) => string | undefined}
 */
export const writePlain = native.write?.bind(null, plainObject, plainArray) ?? (() => undefined);

let isDeciding = false;

/**
 * Says whether the innermost call is a decision, and returns the earlier value. Only a decision is refused for keys and texts
 * that JSON would change, because a replay must take all that was once stored.
 * @type {(decides: boolean) => boolean}
 */
export function setDeciding(decides) {
  const before = isDeciding;
  isDeciding = decides;
  return before;
}

export const checksKeys = () => isDeciding && native.isUniform;

/** Like `JSON.stringify`, but refuses what that would lose or change without a word. */
export function write(value, what, culprit, isState = false) {
  const plain = writePlain(value, 0, watcher);
  if (plain !== undefined) return plain;
  // The node knows which schemas take a number beyond 2^53.
  const rules = { isExact: isState && checksKeys(), allowsDoubles: native.isUniform, hasDoubles: false };
  const problem = problemIn(value, 0, rules);
  if (problem !== null) throw mistakeOf(problem, what, culprit);
  return wellFormed(stringify(value, rules.hasDoubles ? exactly : undefined));
}

/** Gives a number beyond 2^53 an exponent, so that no reader takes it for an exact integer. A bigint gets all its digits. */
function exactly(_, value) {
  if (typeof value === "bigint") return rawJSON(String(value));
  return typeof value === "number" && Math.abs(value) > MAX_SAFE_INTEGER ? rawJSON(value.toExponential()) : value;
}

function mistakeOf(problem, what, culprit) {
  const path = problem.path.slice(0, 8).join(".");
  return new Mistake(`${what} ${path === "" ? "is" : `is invalid: ${path} is`} ${problem.found}`, culprit);
}

/**
 * Like `write`, but the body of a call may have bigints, which are written with all their digits. No schema says that a call's number
 * may be rounded.
 */
export function writeDecision(head, culprit) {
  if (!isArray(head.calls)) return writePlain(head, 0, watcher) ?? write(head, "the decision", culprit);
  const hasBigInts = (call) =>
    problemIn(call?.body ?? null, 0, {}) !== null && problemIn(call.body, 0, { allowsBigInts: true }) === null;
  const calls = head.calls.map((call) => (hasBigInts(call) ? { ...call, body: null } : call));
  const json = write({ ...head, calls }, "the decision", culprit);
  const problem = problemIn({ calls }, 0, {});
  if (problem !== null) throw mistakeOf(problem, "the decision", culprit);
  return calls.every((call, at) => call === head.calls[at]) ? json : wellFormed(stringify(head, exactly));
}

/**
 * Replaces each half of a surrogate pair, which `slice` leaves of an emoji, by U+FFFD, as `TextEncoder` does. `stringify` has
 * escaped exactly those halves.
 */
export function wellFormed(json) {
  if (!json.includes("\\ud")) return json;
  return json.replace(/\\(?:\\|ud[89a-f]..)/g, (escape) => (escape.length === 2 ? escape : "\ufffd"));
}

/** It builds nothing unless there is a problem. */
function problemIn(value, depth, rules) {
  const type = typeof value;
  if (type === "string" && rules.isExact && !value.isWellFormed()) {
    return { path: [], found: `a text with half of an emoji; ${CUTTING}` };
  }
  if (type === "string" || type === "boolean" || value === null) return null;
  if (type === "number") {
    if (value <= MAX_SAFE_INTEGER && value >= -MAX_SAFE_INTEGER) return null;
    if (rules.allowsDoubles && Number.isFinite(value)) return ((rules.hasDoubles = true), null);
    return { path: [], found: Number.isFinite(value) ? "a number beyond 2^53, which may be rounded" : String(value) };
  }
  if (type === "bigint" && rules.allowsBigInts) return null;
  if (type !== "object")
    return { path: [], found: `${type === "undefined" ? type : `a ${type}`}, which JSON cannot hold` };
  if (depth > DEPTH_MAX) return { path: [], found: `a cycle, or more than ${DEPTH_MAX} levels` };
  watcher?.(value);
  if (isArray(value)) {
    for (let place = 0; place < value.length; place++) {
      const problem = problemIn(value[place], depth + 1, rules);
      if (problem !== null) return within(place, problem);
    }
    // The result of a regular expression has names that nobody means to store.
    const name = rules.isExact && !("input" in value) ? keys(value)[value.length] : undefined;
    return name === undefined
      ? null
      : { path: [], found: `an array with the key ${stringify(name)}, which JSON cannot hold; use an object` };
  }
  const prototype = getPrototypeOf(value);
  if (prototype !== plainObject && prototype !== null) {
    return {
      path: [],
      found: `an instance of ${prototype.constructor?.name}; use plain objects, arrays, strings and numbers`,
    };
  }
  for (const name in value) {
    const member = value[name];
    if (member === undefined) continue;
    if (!name.isWellFormed() && checksKeys()) {
      return { path: [], found: `an object with half of an emoji in a key; ${CUTTING}` };
    }
    const problem = problemIn(member, depth + 1, rules);
    if (problem !== null) return within(name, problem);
  }
  return null;
}

function within(step, problem) {
  problem.path.unshift(step);
  return problem;
}

/**
 * True for the schema of a library such as zod. Not for the JSON Schema that zod writes, which has the same member, but hidden.
 * @type {(value: any) => boolean}
 */
export const isStandard = (value) =>
  typeof value?.["~standard"]?.validate === "function" &&
  (getPrototypeOf(value) !== plainObject || keys(value).includes("~standard"));

/** @type {(value: any, seen?: Set<object>) => boolean} True if a value is or contains the schema of a library. */
export function hasLibrary(value, seen = new Set()) {
  if (Object(value) !== value || seen.has(value)) return false;
  seen.add(value);
  return isStandard(value) || Object.values(value).some((inner) => hasLibrary(inner, seen));
}

/** @type {(...names: string[]) => Record<string, true>} The names for `checkMembers`, which finds them without a call. */
export const members = (...names) => Object.setPrototypeOf(Object.fromEntries(names.map((name) => [name, true])), null);

/** Refuses anything but an object with some of these `members`, because a misspelt one would be ignored. */
export function checkMembers(value, known, what, culprit) {
  if (typeof value !== "object" || value === null || isArray(value)) {
    throw new Mistake(`${what} must be an object, with some of these members: ${keys(known).join(", ")}`, culprit);
  }
  if (hasOnly?.(value, known)) return;
  const unknown = keys(value).find((name) => !known[name]);
  if (unknown === undefined) return;
  throw new Mistake(`${what} has the unknown member ${unknown}; it may have: ${keys(known).join(", ")}`, culprit);
}
