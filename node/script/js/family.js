// The module "berth/family": `run` and `read`. A call that has no answer yet ends the attempt, and the node repeats the decision
// with one more answer. Its side is node/entity/src/family.

import { Mistake, checkMembers, stringify, write } from "berth/shared";

const RUN = ["kind", "id", "command", "body", "ifExists"];
const OTHER = "decide was repeated, and asked for something else; it may use only its arguments";
/** Thrown to end an attempt. It is no `Error`, because recording a stack takes time. */
const UNANSWERED = Object.freeze(Object.create(null));
/** @type {readonly [string, unknown][]} */
const NONE = Object.freeze([]);

/** @type {readonly [string, unknown][] | null} Each earlier call as JSON, with its answer. Null outside `decide`. */
let answers = null;
let taken = 0;
/** @type {string | Mistake | null} The call that has ended the attempt, or the mistake in it. */
let end = null;

export function beginAttempt(earlier = NONE) {
  answers = earlier;
  taken = 0;
  end = null;
}

/**
 * Returns the output that replaces the decision, even if the script has caught the exception, or null if the decision counts.
 * `isComplete` is false if `decider` has failed.
 */
export function endAttempt(decider, isComplete) {
  const hasLeftovers = answers !== null && taken < answers.length;
  answers = null;
  if (end instanceof Mistake) throw end;
  if (end !== null) return `{"asks":${end}}`;
  if (hasLeftovers && isComplete) throw new Mistake(OTHER, decider);
  return null;
}

export const run = (message) =>
  ask(() => {
    checkMembers(message, RUN, "the argument of run");
    if (typeof message.command !== "string") throw new Mistake("run needs a command");
    return message;
  });

export const read = (kind, id) => ask(() => ({ kind, id }));

/** `make` returns the call. */
function ask(make) {
  if (answers === null) throw new Mistake("run and read work only while decide runs");
  if (end !== null) throw UNANSWERED;
  try {
    const call = make();
    if (typeof call.kind !== "string" || typeof call.id !== "string") {
      throw new Mistake(`run and read need a kind and an id as strings, not ${stringify([call.kind, call.id])}`);
    }
    const json = write(call, "the argument of run");
    if (taken === answers.length) end = json;
    else if (answers[taken][0] === json) return answers[taken++][1];
    else end = new Mistake(OTHER);
  } catch (error) {
    if (!(error instanceof Mistake)) throw error;
    end = error;
  }
  throw UNANSWERED;
}
