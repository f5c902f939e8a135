// The module "berth/judging": finds the kinds that have schemas of a library, and runs those around a decision. "berth/standard"
// and "berth/refinements" do the work, and are evaluated only if there are any.

import { copyOf } from "berth/drafts";
import { lazily } from "berth/sealing";
import { isFinal } from "berth/shapes";
import { Mistake, hasLibrary, lookupIn, native, parse, stringify } from "berth/shared";

const { hasOwn } = Object;
/** @type {Map<string, any>} Those kinds, by name. */
const judged = new Map();
const judgedKind = lookupIn(judged);
/** @type {() => typeof import("berth/standard")} */
const standard = () => lazily("berth/standard");
/** @type {any} */
let refinementsModule;
/** @type {() => typeof import("berth/refinements")} */
const refinements = () => (refinementsModule ??= lazily("berth/refinements"));

/** @type {(kind: any) => boolean} True if the kind has schemas of a library. */
export function noteLibraries(kind) {
  if (!hasLibrary([kind.state, kind.commands, kind.events, kind.reply, kind.presence, kind.broadcasts])) return false;
  if (!native.isStrict) throw new Mistake(`the kind ${kind.name} has schemas of a library`);
  judged.set(kind.name, kind);
  standard();
  return true;
}

/**
 * The members of a kind that must be replaced by their JSON Schema.
 * @type {(kind: any) => object}
 */
export const convertSchemas = (kind) => (noteLibraries(kind) ? standard().converted(kind) : {});

/**
 * Returns the body with its defaults, and the reasons why it is invalid. Undefined if no library has a say. `isChecked` is true if
 * the body is known to fit the whole JSON Schema.
 * @type {(kind: string, command: string, body: unknown, isChecked?: boolean) => Judged | undefined}
 * @typedef {ReturnType<typeof import("berth/standard").judge>} Judged
 */
export function judgeBody(kind, command, body, isChecked) {
  const commands = judgedKind(kind)?.commands;
  if (commands === undefined || !hasOwn(commands, command)) return undefined;
  return isChecked && isFinal(commands[command], body) ? undefined : standard().judge(commands[command], body);
}

/**
 * The index of the first message whose receiver would refuse its body, the place in that body, and the reason.
 * @type {(messages: unknown) => [number, string, string] | undefined}
 */
export function refusedMessage(messages) {
  if (!Array.isArray(messages) || judged.size === 0) return undefined;
  for (const [index, message] of messages.entries()) {
    if (!judged.has(message?.kind) || message.unchecked === true) continue;
    const issue = judgeBody(message.kind, message.command, parse(stringify(message.body ?? {})))?.issues[0];
    if (issue !== undefined) return [index, ...issue];
  }
  return undefined;
}

/**
 * Checks all that a decision has made against the libraries' refinements. `evolved` is the value that its last `evolve` has returned.
 * @type {(kind: any, decider: Function, decision: any, before: State, after: State, evolved: unknown) => void}
 * @typedef {import("berth/drafts").State} State
 */
export function checkResults(kind, decider, decision, before, after, evolved) {
  if (judgedKind(kind.name) === undefined) return;
  const { isRefined, issuesOf } = refinements();
  const { events = [], reply = null } = decision;
  if (isRefined(kind.reply)) refuse(issuesOf(kind.reply, reply), "the reply", decider);
  let last;
  for (let place = 0; place < events.length; place++) {
    const { type, data = {} } = events[place];
    if (isRefined(kind.events[type])) refuse(issuesOf(kind.events[type], data), `the event ${type}`, decider);
    last = type;
  }
  if (last === undefined || !isRefined(kind.state)) return;
  checkState(kind, last, before, after, evolved);
}

/** @type {(kind: any, type: string) => boolean} False if `checkResults` has nothing to check after one event of this type. */
export const hasRefinements = (kind, type) =>
  judgedKind(kind.name) !== undefined && [kind.reply, kind.state, kind.events[type]].some(refinements().isRefined);

/** @type {(kind: any, last: string, before: State, after: State, evolved: unknown) => void} `last` is the type of the last event. */
function checkState(kind, last, before, after, evolved) {
  const { issuesOf } = refinements();
  // A large state is compared with the one before it, so that only its changes are checked.
  const [older, newer] = typeof before === "string" ? [undefined, evolved] : [copyOf(before), copyOf(after)];
  const all = issuesOf(kind.state, newer, older);
  if (all.length === 0) return;
  // A stored state may break a refinement that is newer than it. It stays usable, but must not break more.
  const old = older === undefined ? issuesOf(kind.state, copyOf(before)) : issuesOf(kind.state, older, newer);
  const isNew = (/** @type {string[]} */ [pointer]) => !old.some(([known]) => known === pointer);
  if (all.length > old.length) refuse([...all.filter(isNew), ...all], `the state after ${last}`, kind.evolve[last]);
}

/** @type {(kind: any, state: State) => string[][]} The refinements that a stored state breaks, or the first of them. */
export const brokenRefinements = (kind, state) => refinements().issuesOf(kind.state, copyOf(state)).slice(0, 64);

/** @type {(issues: string[][], what: string, culprit: Function) => void} */
function refuse([issue], what, culprit) {
  if (issue !== undefined) throw new Mistake(`${what} does not fit its schema at '${issue[0]}': ${issue[1]}`, culprit);
}
