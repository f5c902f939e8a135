// The module "berth/advice": warns in development about habits from other platforms, which would otherwise fail silently.

import { native, parse, warn } from "berth/shared";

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
