// A watched entity or live query, with its watchers and the newest data, whichever stream or socket brings that.

import { WATCHERS, defer } from "./batch.js";
import { pathOf } from "./call.js";
import { RefusedError, isTemporary } from "./errors.js";
import { stringifyJson } from "./json.js";
import { Failure } from "./retry.js";
import { Status } from "./status.js";
import { versionOf } from "./version.js";

/** @typedef {import("./call.js").Call} Call */
/** @typedef {{ kind: string, id: string, call?: undefined } | { call: Call }} Subject An entity, or the call of a query. */
/** @typedef {import("./status.js").Watcher<any> & { seen?: object }} Watcher */

/** A watch that has not reached a version which was shown starts again after this time, because a recovery may have lost it. */
const CATCH_UP_MS = 5000;
/** A cluster refuses with these after a start until its kinds are deployed, and after a faulty deployment until the next. */
const UNDEPLOYED = ["unknown-kind", "no-index"];
/** The pause before a watch that was refused in passing starts again. */
export const REFUSED_PAUSE_MS = 1000;
const STALE = "the gateway cannot read the entity, so its state may be out of date";

let clock = 0;

/** Returns a number for a stream or subscription that begins now. It will have all that was shown before. */
export function newSource() {
  return (clock += 1);
}

/** @param {Subject} subject */
export function keyOf(subject) {
  return subject.call ? pathOf(subject.call, true) : `${subject.kind}/${subject.id}`;
}

/**
 * Returns true if a watch or a join outlasts a refusal.
 * @param {import("./index.js").Problem} problem
 * @param {boolean} hasWorked
 */
export function mayPass(problem, hasWorked) {
  return isTemporary(problem) || (hasWorked && UNDEPLOYED.includes(problem.code ?? ""));
}

export class Entry {
  /** @type {Set<Watcher>} */
  watchers = new Set();
  /** @type {any} */
  newest;
  /** True once it has had data. It then waits for a kind or an index that is missing. */
  hasWorked = false;
  /** When the source of `newest` began. */
  askedAt = 0;
  /** True if `newest` has come in a frame. */
  isFramed = false;
  /** @type {Set<() => void>} Called after each update. */
  observers = new Set();
  #owner;
  #status = new Status(() => defer(WATCHERS, this.#tellAll));
  /** The newest source that has sent data. Older ones are not heard any more. */
  #source = 0;
  /** When `newest` was shown. A source that began earlier may still send older states, unless it has brought `newest` itself. */
  #shownAt = 0;
  /** The version that such a source must reach. */
  #floor = 0;
  /** True if `newest` is from an own write that no source has reached. */
  #isOwn = false;
  /** @type {ReturnType<typeof setTimeout> | undefined} Set while it waits to start again. */
  #timer;

  /**
   * @param {Subject} subject
   * @param {string} name What a query is called in requests and messages.
   * @param {{ restart: (entry: Entry) => void, end: (entries: Entry[], error: Error) => void }} owner
   */
  constructor(subject, name, owner) {
    this.subject = subject;
    this.name = name;
    this.#owner = owner;
  }

  /**
   * Returns true if the watchers have not seen this version.
   * @param {number} version
   */
  lacks(version) {
    return version > Math.max(this.newest?.version ?? 0, this.#floor);
  }

  /**
   * Shows an acknowledged write ahead of the stream, whose older states are then dropped.
   * @param {import("./index.js").Update} update
   */
  show(update) {
    if (!this.lacks(update.version)) return;
    [this.#floor, this.#shownAt, this.#isOwn] = [update.version, newSource(), true];
    this.#restartAfter(CATCH_UP_MS);
    // To a caller who may not read it, the entity stays at version 0.
    if (!update.exists && this.newest?.exists === false) return;
    this.newest = update;
    defer(WATCHERS, this.#tellAll);
  }

  /**
   * Takes a message of /v1/watch, and returns the failure that it reports, if the watch goes on.
   * @param {any} message
   * @param {number} source
   */
  receive(message, source, isFramed = false) {
    if (source < this.#source || this.watchers.size === 0) return undefined;
    const { kind, id, version, state, result, stale, cause, problem } = message;
    if (problem) return void this.#refuse(problem, source);
    if (stale) {
      const failure = cause ? Failure.refused(cause) : new Failure("lost", STALE);
      this.interrupt(failure.toError(), false);
      return failure;
    }
    if (source < this.#shownAt && version < this.#floor && (this.#isOwn || source !== this.#source)) {
      if (this.#timer === undefined) this.#restartAfter(CATCH_UP_MS);
    } else {
      // The newest message counts even if its version is lower, as after a restore from a backup.
      const content = "state" in message ? { exists: true, state } : { exists: false };
      const newest = result ?? { kind, id, ...versionOf(message), ...content };
      const isSame = this.newest !== undefined && this.newest.version === version && stringifyJson(newest) === stringifyJson(this.newest);
      if (!isSame) this.newest = newest;
      [this.#source, this.#floor, this.#shownAt, this.#isOwn] = [source, version ?? 0, newSource(), false];
      this.#clearTimer();
    }
    [this.hasWorked, this.isFramed, this.askedAt] = [true, isFramed, source];
    this.#status.set(true);
    return undefined;
  }

  /**
   * @param {Error} cause
   * @param {boolean} isRoutine
   */
  interrupt(cause, isRoutine) {
    this.isFramed = false;
    if (this.watchers.size > 0) this.#status.interrupt(cause, isRoutine);
  }

  /** Forgets all that was shown, and all timers. */
  clear() {
    this.#clearTimer();
    this.#status.stop();
    [this.newest, this.#floor, this.#source] = [undefined, 0, newSource()];
  }

  /**
   * Brings a watcher up to date. Each callback may stop it.
   * @param {Watcher} watcher
   */
  tell(watcher) {
    if (this.#status.value) watcher.report(...this.#status.value);
    if (this.newest === undefined || this.newest === watcher.seen) return;
    watcher.seen = this.newest;
    watcher.emit(this.newest);
  }

  #tellAll = () => {
    this.watchers.forEach((watcher) => this.tell(watcher));
    this.observers.forEach((observer) => observer());
  };

  /**
   * @param {import("./index.js").Problem} problem
   * @param {number} source
   */
  #refuse(problem, source) {
    const error = new RefusedError(problem);
    if (!mayPass(problem, this.hasWorked)) return this.#owner.end([this], error);
    this.#source = source;
    this.#restartAfter(REFUSED_PAUSE_MS * (1 + Math.random()));
    this.interrupt(error, false);
  }

  /** @param {number} ms */
  #restartAfter(ms) {
    clearTimeout(this.#timer);
    this.#timer = setTimeout(() => {
      this.#timer = undefined;
      this.#owner.restart(this);
    }, ms);
  }

  #clearTimer() {
    clearTimeout(this.#timer);
    this.#timer = undefined;
  }
}
