// The module "berth/advice": warns in development about habits from other platforms, which would otherwise fail silently.

import { copyOf } from "berth/drafts";
import { native, parse, placeOf, stringify } from "berth/shared";

/** The warnings that this runtime has given. There is at most one for each function, and one for each call of `reject`. */
const given = new Set();
/** @type {string | null} The stack of the last call of `reject` in the running decision. */
let rejectedAt = null;

export function noteRejection() {
  if (native.isDevelopment) rejectedAt = new Error().stack ?? null;
}

export function forgetRejection() {
  rejectedAt = null;
}

/** Looks at a decision that has accepted. `state` is the copy that `decider` has had of `before`. */
export function advise(name, decider, before, state, decision) {
  if (rejectedAt !== null) {
    const text = `decide.${name} has called reject, and has then accepted the command; return or throw the rejection`;
    warn(parse(native.placeIn(rejectedAt)), text);
  }
  if (!decision.events?.length && decision.delete !== true && decision.erase !== true && isChanged(before, state)) {
    const text = `decide.${name} has changed its state and returned no event, so the change is lost; return an event, and change the state in evolve`;
    warn(placeOf(decider), text);
  }
}

function isChanged(before, state) {
  try {
    return stringify(state) !== stringify(copyOf(before));
  } catch {
    return true;
  }
}

function warn(place, text) {
  const line = place === null ? text : `${place.file}:${place.line}:${place.column}: ${text}`;
  if (!given.has(line)) native.advise(line);
  given.add(line);
}
