// The module "berth/globals": adds `console` and `structuredClone`, and gives time and randomness to decisions only.

import { native, parse, stringify, write } from "berth/shared";

/** The time of the decision that is running, or null. */
let decidedAt = null;

export function setTime(now) {
  decidedAt = now;
}

function now(what) {
  if (decidedAt !== null) return decidedAt;
  throw new Error(`${what} works only in decide; put the value into an event there`);
}

export const randomId = () => (now("randomId()"), native.randomId());
export const random = () => (now("Math.random()"), native.random());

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
globalThis.structuredClone = (value) => (value === undefined ? value : JSON.parse(write(value, "the value to clone")));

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
