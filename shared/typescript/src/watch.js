// Shares connections among the watches of a client. Over HTTP/1.1, a browser opens only six connections to a host, so with a
// stream for each entity, none would be left for commands.

import { objectOf, onAbort } from "./call.js";
import { RefusedError, UnavailableError, checkOptions, isolate } from "./errors.js";
import { Failure } from "./retry.js";
import { WATCH_OPTIONS, changesTo, fail, listen } from "./stream.js";

/** @typedef {import("./call.js").Transport} Transport */
/** @typedef {import("./index.js").Update} Update */
/**
 * @typedef {object} Watcher
 * @property {(update: Update) => void} listener
 * @property {ReturnType<typeof changesTo>} report
 * @property {(error: Error) => void} end
 * @property {Update} [seen]
 */
/**
 * @typedef {object} Entry
 * @property {string} kind
 * @property {string} id
 * @property {Set<Watcher>} watchers
 * @property {Update} [newest]
 * @property {string} [text] The message that `newest` came in.
 * @property {boolean} [isCurrent] False from an outage until the next state, because a recovery may have reused its version.
 * @property {number} [staleIn] The number of the request that last reported it as stale, until its next state.
 */

/** The most entities that a gateway serves in one stream. */
const ENTITIES_MAX = 256;
/** Each change of the entities takes a new request. Changes within this time share one. */
const REOPEN_GAP_MS = 200;
const STALE = "the gateway cannot read the entity, so its state may be out of date";

export class Watches {
  #transport;
  /** @type {Channel[]} */
  #channels = [];

  /** @param {Transport} transport */
  constructor(transport) {
    this.#transport = transport;
  }

  /**
   * @param {string} kind
   * @param {string} id
   * @param {(update: Update) => void} listener
   * @param {import("./index.js").WatchOptions} options
   * @returns {import("./index.js").Stop}
   */
  add(kind, id, listener, options) {
    checkOptions(options, WATCH_OPTIONS);
    if (typeof listener !== "function") throw new TypeError("watch needs a function that receives the updates");
    const channel = this.#channelFor(keyOf(kind, id));
    const scope = this.#transport.scope(options.signal);
    const end = (/** @type {Error} */ error) => {
      scope.abort();
      fail(options, error);
    };
    onAbort(scope.signal, channel.add(kind, id, { listener, report: changesTo(options.onStatus), end }));
    return () => scope.abort();
  }

  /** @param {string} key */
  #channelFor(key) {
    const found =
      this.#channels.find(({ entries }) => entries.has(key)) ??
      this.#channels.find(({ entries }) => entries.size < ENTITIES_MAX);
    if (found) return found;
    const channel = new Channel(this.#transport);
    this.#channels.push(channel);
    return channel;
  }
}

/** One stream and its entities. Without entities it has no connection and no timer. */
class Channel {
  /** @type {Map<string, Entry>} */
  entries = new Map();
  #transport;
  /** @type {AbortController | undefined} */
  #stream;
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #timer;
  #openedAt = -Infinity;
  #requests = 0;
  /** @type {Parameters<Watcher["report"]> | undefined} */
  #status;

  /** @param {Transport} transport */
  constructor(transport) {
    this.#transport = transport;
  }

  /**
   * Adds a watcher, and returns the function that removes it.
   * @param {string} kind
   * @param {string} id
   * @param {Watcher} watcher
   */
  add(kind, id, watcher) {
    const key = keyOf(kind, id);
    const entry = this.entries.get(key) ?? { kind, id, watchers: new Set() };
    if (this.entries.has(key)) {
      // The gateway will not repeat what the entity's other watchers have been told.
      queueMicrotask(() => {
        this.#report(entry);
        deliver(entry, watcher);
      });
    } else {
      this.entries.set(key, entry);
      this.#changed();
    }
    entry.watchers.add(watcher);
    return () => {
      entry.watchers.delete(watcher);
      if (entry.watchers.size > 0) return;
      if (this.entries.get(key) === entry) this.entries.delete(key);
      this.#changed();
    };
  }

  #changed() {
    if (this.entries.size > 0) {
      this.#timer ??= setTimeout(() => this.#open(), Math.max(this.#openedAt + REOPEN_GAP_MS - performance.now(), 0));
      return;
    }
    clearTimeout(this.#timer);
    this.#stream?.abort();
    this.#timer = this.#stream = this.#status = undefined;
  }

  #open() {
    this.#timer = undefined;
    this.#openedAt = performance.now();
    this.#stream?.abort();
    this.#stream = new AbortController();
    const { signal } = this.#stream;
    /** @type {Watcher["report"]} */
    const onStatus = (...status) => {
      this.#status = status;
      for (const entry of this.entries.values()) {
        entry.isCurrent &&= status[0];
        this.#report(entry);
      }
    };
    const listening = listen(this.#transport, () => this.#request(), (data) => this.#receive(data), { signal, onStatus });
    listening.catch((error) => this.#end([...this.entries.values()], error));
  }

  /** @param {Entry} entry */
  #report({ watchers, staleIn }) {
    /** @type {Parameters<Watcher["report"]> | undefined} */
    const status = staleIn === undefined ? this.#status : [false, new UnavailableError(STALE)];
    if (status) watchers.forEach((watcher) => watcher.report(...status));
  }

  /** @returns {import("./call.js").Call} */
  #request() {
    this.#requests += 1;
    const entities = Array.from(this.entries.values(), ({ kind, id, newest, isCurrent }) => ({
      kind,
      id,
      version: isCurrent ? newest?.version : undefined,
    }));
    return { method: "POST", path: ["watch"], body: JSON.stringify({ entities }) };
  }

  /** @param {string} data */
  #receive(data) {
    const message = objectOf(data, "id");
    const { kind, id, version, state, stale, problem } = message;
    const entry = this.entries.get(keyOf(kind, id));
    if (entry === undefined) return;
    if (problem) {
      this.#end([entry], new RefusedError(problem));
      return;
    }
    [entry.isCurrent, entry.staleIn] = [!stale, stale ? this.#requests : undefined];
    this.#report(entry);
    // A gateway that can read nothing may be cut off from the nodes, so another one is tried.
    if (stale && [...this.entries.values()].every(({ staleIn }) => staleIn === this.#requests)) throw new Failure("lost", STALE);
    if (stale || data === entry.text) return;
    entry.text = data;
    // The newest message counts even if its version is lower, as after a restore from a backup.
    entry.newest = "state" in message ? { kind, id, version, exists: true, state } : { kind, id, version, exists: false };
    entry.watchers.forEach((watcher) => deliver(entry, watcher));
  }

  /**
   * @param {Entry[]} entries
   * @param {Error} error
   */
  #end(entries, error) {
    // The entities are dropped before any handler runs, so a handler that watches again starts afresh.
    const watchers = entries.flatMap((entry) => [...entry.watchers]);
    entries.forEach(({ kind, id }) => this.entries.delete(keyOf(kind, id)));
    watchers.forEach((watcher) => watcher.end(error));
  }
}

/**
 * @param {Entry} entry
 * @param {Watcher} watcher
 */
function deliver({ newest, watchers }, watcher) {
  if (newest === undefined || newest === watcher.seen || !watchers.has(watcher)) return;
  watcher.seen = newest;
  isolate(() => watcher.listener(newest));
}

/**
 * @param {string} kind
 * @param {string} id
 */
function keyOf(kind, id) {
  return `${kind}/${id}`;
}
