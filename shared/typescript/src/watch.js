// Shares connections among the watches of a client. Over HTTP/1.1, a browser opens only six connections to a host, so with a
// stream for each entity, none would be left for commands.

import { objectOf, onAbort } from "./call.js";
import { RefusedError, checkOptions, isolate } from "./errors.js";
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
/** @typedef {{ kind: string, id: string, watchers: Set<Watcher>, newest?: Update }} Entry */

/** The most entities that a gateway serves in one stream. */
const ENTITIES_MAX = 256;
/** Each change of the entities takes a new request. Changes within this time share one. */
const REOPEN_GAP_MS = 200;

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
        if (this.#status && entry.watchers.has(watcher)) watcher.report(...this.#status);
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
      this.entries.forEach(({ watchers }) => watchers.forEach((watcher) => watcher.report(...status)));
    };
    const listening = listen(this.#transport, () => this.#request(), (data) => this.#receive(data), { signal, onStatus });
    listening.catch((error) => this.#end([...this.entries.values()], error));
  }

  /** @returns {import("./call.js").Call} */
  #request() {
    const entities = Array.from(this.entries.values(), ({ kind, id, newest }) => ({ kind, id, version: newest?.version }));
    return { method: "POST", path: ["watch"], body: JSON.stringify({ entities }) };
  }

  /** @param {string} data */
  #receive(data) {
    const message = objectOf(data, "id");
    const { kind, id, version, state, problem } = message;
    const entry = this.entries.get(keyOf(kind, id));
    if (entry === undefined) return;
    if (problem) {
      this.#end([entry], new RefusedError(problem));
      return;
    }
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
