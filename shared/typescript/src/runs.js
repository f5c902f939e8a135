// The runs of the hooks' commands. A client keeps the failed ones, so they outlast their components.

import { CLAIM, Claim } from "./claim.js";
import { BerthError, MisconfiguredError, NotSentError, RefusedError, UserChangedError } from "./errors.js";
import { parseJson, randomHex, stringifyJson } from "./json.js";
import { NEXT_KEY } from "./outbox.js";
import { SAVED, SavedRun } from "./saved.js";
import { PLACEHOLDER_OF, newPlaceholder } from "./temporary.js";
import { nextSequence } from "./turn.js";

/** @typedef {import("./react.js").Outcome} Outcome */
/** @typedef {import("./react.js").FailedRun} FailedRun */
/** @typedef {import("./session.js").Credentials} Credentials */
/** @typedef {import("./index.js").CommandOptions} CommandOptions */
/** @typedef {CommandOptions & { [CLAIM]: Claim, [PLACEHOLDER_OF]?: string }} Claimed A `retry` keeps the user and the temporary id. */
/** @typedef {Pick<FailedRun, "kind" | "id" | "command">} Target */
/**
 * @typedef {object} Run
 * @property {number} number
 * @property {CommandStore} owner
 * @property {unknown} body
 * @property {Claimed} options
 * @property {boolean} isKeyMade
 * @property {boolean} [isOutdated]
 * @property {SavedRun} [saved]
 */
/**
 * @typedef {object} Kept A failed run.
 * @property {Run} run
 * @property {FailedRun} shown
 * @property {boolean} isPast True once the user has moved on. It is then listed, but no longer the hook's `error` or `rejected`.
 */
/** @typedef {(body: unknown, options: CommandOptions, isRetry: boolean) => Promise<import("./index.js").Result>} Send */
/** @typedef {Pick<import("./react.js").CommandState, "pending" | "outcome" | "failed" | "error" | "rejected">} Shown */

/** Beyond this, the oldest failed run is forgotten. */
const FAILED_MAX = 1000;
/** The other options only concern the caller, who is gone after a reload. */
const STORED_OPTIONS = ["idempotencyKey", "prefix", "ifVersion", "ifExists", "ordered", "latest", "attemptMs"];

/** @type {WeakMap<Credentials, Runs>} */
const runsOf = new WeakMap();

/** The runs of one client's current user. */
export class Runs {
  /** @type {Set<Run>} */
  running = new Set();
  /** @type {Kept[]} Those that may be shown now, in the order of their first runs. */
  failed = [];
  /** @type {Kept[]} Also those of a user who is away. */
  #kept = [];
  credentials;
  /** @type {FailedRun[]} */
  #shown = [];
  /** @type {Set<() => void>} */
  #subscribers = new Set();
  /** @type {(() => void) | undefined} */
  #stopObserving;

  /** @param {Credentials | undefined} credentials */
  static of(credentials) {
    const runs = (credentials && runsOf.get(credentials)) ?? new Runs(credentials);
    if (credentials) runsOf.set(credentials, runs);
    return runs;
  }

  /** @param {Credentials | undefined} credentials */
  constructor(credentials) {
    this.credentials = credentials;
    credentials?.observeReturns(() => this.#set(this.#kept));
  }

  read = () => this.#shown;

  subscribe = (/** @type {() => void} */ subscriber) => {
    this.#subscribers.add(subscriber);
    // The component may have been mounted for the next user.
    if (this.failed.length > 0) void this.credentials?.check();
    return () => void this.#subscribers.delete(subscriber);
  };

  /** @param {Kept} kept */
  add(kept) {
    const others = this.#kept.filter(({ run }) => run.number !== kept.run.number);
    this.#set([...others, kept].sort((one, other) => one.run.number - other.run.number).slice(-FAILED_MAX));
  }

  /** @param {(kept: Kept) => boolean} isDone It is asked only about those that are shown. */
  remove(isDone) {
    const done = new Set(this.failed.filter(isDone));
    if (done.size > 0) this.#set(this.#kept.filter((each) => !done.has(each)));
  }

  notify() {
    this.#subscribers.forEach((subscriber) => subscriber());
  }

  /** @param {Kept[]} kept */
  #set(kept) {
    const staying = new Set(kept.filter(({ run }) => !tenureOf(run)?.aborted));
    for (const each of [...this.#kept, ...kept]) if (!staying.has(each)) each.run.saved?.delete();
    this.#kept = [...staying];
    this.failed = this.#kept.filter(({ run }) => !tenureOf(run)?.isAway);
    this.#shown = this.failed.map(({ shown }) => shown);
    this.#stopObserving ??= this.credentials?.observe(() => this.#set(this.#kept));
    if (this.#kept.length === 0) this.#stopObserving = void this.#stopObserving?.();
    this.notify();
  }
}

/** The runs of one component's command, as a store for `useSyncExternalStore`. */
export class CommandStore {
  #send;
  #target;
  #transport;
  #runs;
  /** @type {Shown} */
  #shown = { pending: false, outcome: undefined, failed: [], error: undefined, rejected: undefined };
  /** @type {Set<() => void>} */
  #subscribers = new Set();
  /** @type {Set<Run>} */
  #running = new Set();
  /** @type {Run | undefined} */
  #latest;

  /**
   * @param {Send} send
   * @param {Target} target
   * @param {import("./call.js").Transport | undefined} transport A stand-in in an application's tests has none.
   */
  constructor(send, target, transport) {
    this.#send = send;
    this.#target = target;
    this.#transport = transport;
    this.#runs = Runs.of(transport?.credentials);
  }

  read = () => this.#shown;

  subscribe = (/** @type {() => void} */ subscriber) => {
    this.#subscribers.add(subscriber);
    const stops = [this.#runs.subscribe(() => this.#show()), this.#runs.credentials?.observe(() => this.#show({ outcome: undefined }))];
    this.#show();
    return () => {
      this.#subscribers.delete(subscriber);
      stops.forEach((stop) => stop?.());
      // StrictMode subscribes again at once.
      queueMicrotask(() => {
        const own = this.#subscribers.size > 0 ? [] : this.#runs.failed.filter(({ run }) => run.owner === this);
        if (own.length > 0) this.#moveOn(own.filter((each) => !mayPass(each)));
      });
    };
  };

  /** @type {(body?: unknown, options?: CommandOptions) => Promise<Outcome>} */
  run = (given, options = {}) => {
    // The caller may change its object while the run waits or is listed as failed.
    const body = textOf(given) === undefined ? given : copyOf(given);
    const creation = this.#target.id === undefined && { [PLACEHOLDER_OF]: newPlaceholder() };
    const claimed = { ...options, ...creation, idempotencyKey: options.idempotencyKey ?? randomHex(), [CLAIM]: new Claim() };
    const hasTag = (/** @type {Run} */ other) => options.latest !== undefined && other.options.latest === options.latest && this.#isLike(other);
    for (const other of this.#runs.running) other.isOutdated ||= hasTag(other) && !other.options[CLAIM].hasLapsed;
    // A run with the key of a failed one is its repetition.
    this.#runs.remove(({ run }) => hasTag(run) || (run.options.idempotencyKey === claimed.idempotencyKey && this.#isLike(run)));
    const past = this.#failed().filter((each) => !each.isPast && (!mayPass(each) || textOf(each.run.body) === textOf(body)));
    if (past.length > 0) this.#moveOn(past);
    return this.#run({ number: nextSequence(), owner: this, body, options: claimed, isKeyMade: claimed.idempotencyKey !== options.idempotencyKey }, false);
  };

  retry = async () => {
    const errors = this.#failed().filter((each) => each.shown.error && (mayPass(each) || !each.isPast));
    // The user may have entered the past ones again, so they do not go along with newer ones.
    const chosen = errors.some(({ isPast }) => !isPast) ? errors.filter(({ isPast }) => !isPast) : errors;
    const runs = chosen.length > 0 || this.#latest === undefined ? chosen.map(({ run }) => run) : [this.#latest];
    return (await Promise.all(runs.map((run) => this.#repeat(run)))).at(-1);
  };

  reset = () => {
    const failed = new Set(this.#failed());
    this.#latest = undefined;
    this.#runs.remove((each) => failed.has(each));
    this.#show({ outcome: undefined });
  };

  /**
   * Goes on with a run from before a reload.
   * @param {SavedRun} saved
   */
  resume(saved) {
    const { body, isKeyMade, placeholder, sequence, refusal } = saved.content;
    const options = { ...saved.content.options, [CLAIM]: saved.claim, [PLACEHOLDER_OF]: placeholder };
    const run = { number: sequence, owner: this, body: parseJson(body), options, isKeyMade, saved };

    // An old refusal is listed, but must not appear as the error of a fresh form.
    if (refusal) return this.#keep(run, { rejected: refusal.rejected, error: errorOf(refusal) }, true);
    void this.#run(run, false).then(() => this.#runs.notify());
    this.#runs.notify();
  }

  /** @param {Run} run */
  #isLike({ owner }) {
    const [own, other] = [this.#target, owner.#target];
    const realId = (/** @type {Target} */ { id }) => id && (this.#transport?.outbox.ids.resolve(id) ?? id);
    return own.kind === other.kind && own.command === other.command && realId(own) === realId(other);
  }

  /** Returns its own failed runs, and those that unmounted components have left for this entity and command. */
  #failed() {
    return this.#runs.failed.filter(({ run }) => run.owner === this || (run.owner.#subscribers.size === 0 && this.#isLike(run)));
  }

  /** @param {Kept[]} past */
  #moveOn(past) {
    for (const each of past) each.isPast = true;
    this.#runs.remove(({ run, isPast }) => isPast && run.options.signal?.aborted === true);
    this.#runs.notify();
  }

  /** @param {Run} run */
  #repeat({ number, body, options, isKeyMade }) {
    this.#runs.remove(({ run }) => run.number === number);
    // A signal that has ended the first run would end this one at once.
    const signal = options.signal?.aborted ? undefined : options.signal;
    const heir = options[CLAIM].tenure?.heir;
    const claim = heir ? Object.assign(new Claim(), { grant: heir }) : options[CLAIM];
    return this.#run({ number, owner: this, body, options: { ...options, signal, [CLAIM]: claim }, isKeyMade }, true);
  }

  /**
   * @param {Run} run
   * @param {boolean} isRetry
   */
  async #run(run, isRetry) {
    this.#runs.running.add((this.#latest = run));
    this.#running.add(run);
    this.#show({ outcome: undefined });
    const takeNextKey = () => (run.isOutdated ? undefined : (run.options.idempotencyKey = nextKey(run.options.idempotencyKey)));
    run.saved ??= this.#recordOf(run);
    const options = { ...run.options, [SAVED]: run.saved, ...(isRetry && run.isKeyMade && { [NEXT_KEY]: takeNextKey }) };
    // An old command must not replace a newer one.
    if (run.saved?.restored) delete options.latest;
    /** @type {Outcome} */
    const outcome = await this.#send(run.body, options, isRetry).catch((error) => ({ ok: false, error }));
    this.#runs.running.delete(run);
    this.#running.delete(run);
    const isStopped = [outcome.error, outcome.error?.cause].some((error) => error instanceof UserChangedError);
    const { hasLapsed } = run.options[CLAIM];
    const isDropped = run.isOutdated || (run.options.signal?.aborted && (this.#latest !== run || this.#subscribers.size === 0));
    if (!outcome.ok && !isDropped && (!isStopped || hasLapsed)) this.#keep(run, outcome);
    else run.saved?.delete();
    // The next user must not even learn that there was a run.
    this.#show(this.#latest === run && !hasLapsed ? { outcome } : undefined);
    return outcome;
  }

  /** @param {Run} run */
  #recordOf({ options, isKeyMade }) {
    const all = this.#transport?.saved;
    if (!all) return undefined;

    const stored = Object.fromEntries(Object.entries(options).filter(([name]) => STORED_OPTIONS.includes(name)));
    // It may be a whole result, with a state.
    const { ifVersion } = options;
    if (ifVersion && typeof ifVersion === "object") stored.ifVersion = { version: ifVersion.version, history: ifVersion.history };
    return new SavedRun(all, options[CLAIM], { ...this.#target, options: stored, isKeyMade, placeholder: options[PLACEHOLDER_OF] });
  }

  /**
   * @param {Run} run
   * @param {Pick<Outcome, "error" | "rejected">} outcome
   */
  #keep(run, { error, rejected }, isPast = false) {
    // A rejection is stored under its key, so only another key gets a new decision.
    const key = rejected !== undefined && run.isKeyMade && { idempotencyKey: nextKey(run.options.idempotencyKey) };
    const repeat = () => this.#repeat(key ? { ...run, options: { ...run.options, ...key } } : run);
    const retry = async () => (this.#runs.failed.includes(kept) ? repeat() : undefined);
    const dismiss = () => {
      this.#runs.remove((each) => each === kept);
      if (this.#latest !== run) return;
      this.#latest = undefined;
      this.#show({ outcome: undefined });
    };
    const shown = { ...this.#target, body: run.body, error, rejected, retry, dismiss };
    /** @type {Kept} */
    const kept = { run, shown, isPast };
    if (mayPass(kept)) run.saved?.update({ hasFailed: true });
    else if (run.options.signal?.aborted) run.saved?.delete();
    else run.saved?.update({ hasFailed: true, refusal: { rejected, error: error && storable(error) } });
    this.#runs.add(kept);
  }

  /** @param {Pick<Shown, "outcome">} [change] */
  #show({ outcome } = this.#shown) {
    const [before, all] = [this.#shown, this.#failed()];
    const isSame = all.length === before.failed.length && all.every(({ shown }, index) => shown === before.failed[index]);
    const present = all.flatMap(({ shown, isPast }) => (isPast ? [] : [shown]));
    const restored = this.#transport?.saved ? [...this.#runs.running].filter((run) => run.saved?.restored && this.#isLike(run)) : [];
    const shown = {
      pending: [...this.#running, ...restored].some(({ options: { [CLAIM]: claim } }) => !claim.tenure?.isAway && !claim.grant?.tenure.aborted),
      outcome,
      failed: isSame ? before.failed : all.map((each) => each.shown),
      error: outcome?.error ?? present.findLast((each) => each.error)?.error,
      rejected: outcome?.rejected ?? present.findLast((each) => each.rejected)?.rejected,
    };
    if (Object.entries(shown).every(([name, value]) => value === before[/** @type {keyof Shown} */ (name)])) return;
    this.#shown = shown;
    this.#subscribers.forEach((subscriber) => subscriber());
  }
}

/**
 * Returns the time of the user to whom a run belongs. What was entered while a token was missing goes to the user who has returned.
 * @param {Run} run
 */
function tenureOf({ options }) {
  const { tenure } = options[CLAIM];
  return tenure?.heir?.tenure ?? tenure;
}

/**
 * Returns true if repeating a failed run may succeed.
 * @param {Kept} kept
 */
function mayPass({ run, shown: { error } }) {
  return error instanceof BerthError && error.isRetryable && !run.options.signal?.aborted;
}

/**
 * IndexedDB would drop the class and the members of an error.
 * @param {Error} error
 */
function storable(error) {
  const members = error instanceof RefusedError && { problem: error.problem, replayed: error.replayed };
  return { name: error.name, message: error.message, ...members };
}

/** @param {import("./database.js").Refusal} refusal */
function errorOf({ error }) {
  if (!error) return undefined;
  const Class = { MisconfiguredError, NotSentError }[error.name] ?? BerthError;
  return Object.assign(error.problem ? new RefusedError(error.problem) : new Class(""), error, { isRetryable: false });
}

/** A key has only one successor, so that two retries at once have one effect. */
function nextKey(key = "") {
  const [first, count = 0] = key.split("-");
  return `${first}-${Number(count) + 1}`;
}

/**
 * Copies arrays and plain objects. Other values stay as they are, because a copy would lose their `toJSON`.
 * @param {unknown} value
 * @returns {unknown}
 */
function copyOf(value) {
  if (typeof value !== "object" || value === null || "toJSON" in value) return value;
  if (Array.isArray(value)) return value.map(copyOf);
  if (Object.getPrototypeOf(value) !== Object.prototype) return value;
  return Object.fromEntries(Object.entries(value).map(([name, member]) => [name, copyOf(member)]));
}

/** @param {unknown} body */
function textOf(body) {
  try {
    return stringifyJson(body ?? {});
  } catch {
    // The run reports the mistake.
    return undefined;
  }
}
