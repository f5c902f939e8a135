// The module "berth/advice": warns in development about habits from other platforms, which would otherwise fail silently.

import { native, parse, placeOf, warn } from "berth/shared";

/** @type {string | null} The stack of the last call of `reject` in the running decision. */
let rejectedAt = null;

export function noteRejection() {
  if (native.isDevelopment) rejectedAt = new Error().stack ?? null;
}

/** @type {(instead: string | null) => string | null} Returns what it has forgotten. */
export function forgetRejection(instead) {
  const before = rejectedAt;
  rejectedAt = instead;
  return before;
}

/** Looks at a decision that has accepted. */
export function advise(name) {
  if (rejectedAt === null) return;
  const text = `decide.${name} has called reject, and has then accepted the command; return or throw the rejection`;
  warn(parse(native.placeIn(rejectedAt)), text);
}

/** Below this time, which is in 1973, lie all usual durations, and all dates in seconds. */
const PLAUSIBLE = 1e11;

/**
 * Looks at the time of a timer or a message. 0 and 1 are ways to say "at once".
 * @type {(what: string, at: unknown, now: number, culprit: Function) => void}
 */
export function adviseTime(what, at, now, culprit) {
  if (typeof at !== "number" || at <= 1 || at >= PLAUSIBLE || now < PLAUSIBLE) return;
  const cause = at < 1e9 ? "a duration; add it to a time from context.now" : "seconds; multiply it by 1000";
  warn(
    placeOf(culprit),
    `${what} is due at once, because its at counts milliseconds since 1970, but looks like ${cause}`,
  );
}

/**
 * Looks at a second argument of `cron`, where other libraries take a time zone. It is no error, because deployed kinds may have one.
 * @param {unknown} ignored
 */
export function adviseSchedule(ignored) {
  // `map` passes a number.
  if (ignored === undefined || typeof ignored === "number") return;
  const text =
    'cron ignores its second argument; put a time zone into the schedule, as in "CRON_TZ=Europe/Berlin 0 6 * * *"';
  warn(parse(native.placeIn(new Error().stack ?? "")), text);
}
