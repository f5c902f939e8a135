// The module "berth/family": `run` and `read`. Each waits for the node, which may have other functions run on top of the decision
// meanwhile. Its side is node/entity/src/family.

import { forgetRejection } from "berth/advice";
import { copyOf, stateOf } from "berth/drafts";
import { pretend } from "berth/globals";
import { Mistake, checkMembers, native, parse, stringify, write } from "berth/shared";

const RUN = ["kind", "id", "command", "body", "ifExists"];
/** Thrown to end a decision. It is no `Error`, because recording a stack takes time. */
const ENDED = Object.freeze(Object.create(null));

/**
 * @typedef {object} Asking
 * @property {object | null} end Set once the decision's result no longer counts, even if the script catches the exception: `ENDED`,
 *   or the mistake in a call.
 * @property {boolean} hasNewerFields True if it has seen fields of a deployment that was rolled back.
 */

/** @type {Asking | null} Null unless the innermost function is `decide`. */
let asking = null;

/** @type {(hasNewerFields: boolean) => Asking} */
export const beginAsking = (hasNewerFields) => (asking = { end: null, hasNewerFields });

export function endAsking() {
  asking = null;
}

export const run = (message) =>
  ask(false, () => {
    checkMembers(message, RUN, "the argument of run");
    if (typeof message.command !== "string") throw new Mistake("run needs a command");
    return message;
  });

export const read = (kind, id) => ask(true, () => ({ kind, id }));

/** `make` returns the call. */
function ask(isRead, make) {
  const own = asking;
  if (own === null) throw new Mistake("run and read work only while decide runs");
  const question = own.end === null ? questionOf(own, make) : null;
  const wantsDraft = isRead && native.isUniform;
  const answer = question === null ? undefined : wait(own, question, wantsDraft);
  if (answer === undefined) {
    own.end ??= ENDED;
    throw ENDED;
  }
  own.hasNewerFields = answer[1];
  return wantsDraft ? copyOf(stateOf(answer[0])) : parse(answer[0]);
}

/** @type {(own: Asking, make: () => any) => string | null} Null if the call is a mistake. */
function questionOf(own, make) {
  try {
    const call = make();
    if (typeof call.kind !== "string" || typeof call.id !== "string") {
      throw new Mistake(`run and read need a kind and an id as strings, not ${stringify([call.kind, call.id])}`);
    }
    return write(call, "the argument of run");
  } catch (error) {
    if (!(error instanceof Mistake)) throw error;
    own.end = error;
    return null;
  }
}

/**
 * Sets aside all that the built-in modules know of this decision, until it has its answer.
 * @type {(own: Asking, question: string, wantsDraft: boolean) => [any, boolean] | undefined}
 */
function wait(own, question, wantsDraft) {
  const rejectedAt = forgetRejection();
  asking = null;
  try {
    return pretend(null, () => native.ask(question, wantsDraft));
  } finally {
    asking = own;
    forgetRejection(rejectedAt);
  }
}
