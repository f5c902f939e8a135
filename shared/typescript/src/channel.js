// Carries watched entities and live queries over HTTP, in one stream of /v1/watch. Each change of them takes a new stream, and the
// old one goes on until that has taken over.

import { pathOf } from "./call.js";
import { keyOf, newSource } from "./entry.js";
import { objectOrNothing } from "./json.js";
import { listen } from "./stream.js";

/** @typedef {import("./call.js").Call} Call */
/** @typedef {import("./entry.js").Entry} Entry */
/** @typedef {import("./retry.js").Failure} Failure */
/**
 * @typedef {object} Asked One request.
 * @property {number} source
 * @property {Map<string, Entry>} entries By the key of an entity, or the name of a query.
 * @property {Set<Entry>} stale
 * @property {Set<Entry>} unheard Those for which the gateway owes a first message.
 * @property {Set<Entry>} awaited The running queries of which it has said nothing yet.
 */

/** The most entities and queries that a gateway serves in one stream. */
const ENTITIES_MAX = 256;
const QUERIES_MAX = 64;
/** Changes within this time share one request. */
const REOPEN_GAP_MS = 200;
/** A stream that has been answered takes over after this time, even if it lacks the results of slow queries. */
const TAKEOVER_MAX_MS = 2000;

/** Without entries it has no connection and no timer. */
export class Channel {
  /** @type {Set<Entry>} */
  #entries = new Set();
  #transport;
  #end;
  /** @type {AbortController | undefined} */
  #stream;
  /** @type {AbortController | undefined} The stream before, until `#stream` has taken over. */
  #previous;
  /** True until the stream has taken over or failed. Changes wait meanwhile, or a quick series would let no stream deliver. */
  #isOpening = false;
  /** True if the entries have changed since the last request. */
  #isOutdated = false;
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #timer;
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #takeoverTimer;
  #openedAt = -Infinity;

  /**
   * @param {import("./call.js").Transport} transport
   * @param {(entries: Entry[], error: Error) => void} end Ends the watches of these entries.
   */
  constructor(transport, end) {
    this.#transport = transport;
    this.#end = end;
  }

  /** @param {Entry} entry */
  hasRoomFor({ subject }) {
    const queries = this.#queries().length;
    return subject.call ? queries < QUERIES_MAX : this.#entries.size - queries < ENTITIES_MAX;
  }

  /**
   * Adds an entry, or asks for it again.
   * @param {Entry} entry
   */
  add(entry) {
    this.#entries.add(entry);
    this.#changed();
  }

  /** @param {Entry} entry */
  delete(entry) {
    this.#entries.delete(entry);
    if (this.#entries.size > 0) return this.#changed();
    this.#stream?.abort();
    this.#stream = undefined;
    this.#isOutdated = false;
    this.#takeOver();
    clearTimeout(this.#timer);
    this.#timer = undefined;
  }

  #queries() {
    return [...this.#entries].filter(({ subject }) => subject.call);
  }

  #changed() {
    this.#isOutdated = true;
    if (this.#isOpening) return;
    this.#timer ??= setTimeout(() => {
      this.#timer = undefined;
      if (this.#isOutdated) this.#open();
    }, Math.max(this.#openedAt + REOPEN_GAP_MS - performance.now(), 0));
  }

  #takeOver() {
    clearTimeout(this.#takeoverTimer);
    this.#previous?.abort();
    [this.#previous, this.#isOpening] = [undefined, false];
    if (this.#isOutdated) this.#changed();
  }

  #open() {
    const stream = new AbortController();
    this.#previous?.abort();
    [this.#previous, this.#stream, this.#openedAt, this.#isOpening, this.#isOutdated] = [this.#stream, stream, performance.now(), true, false];
    this.#listen(stream).catch((error) => {
      if (stream.signal.aborted || stream !== this.#stream) return;
      this.#takeOver();
      this.#end([...this.#entries], error);
    });
  }

  /** @param {AbortController} stream */
  #listen(stream) {
    /** @type {Asked} */
    let asked;
    const progress = () => stream === this.#stream && this.#isOpening && asked.awaited.size === 0 && this.#takeOver();
    const next = () => {
      const entries = [...this.#entries];
      const named = new Map(entries.map((entry) => [entry.subject.call ? entry.name : keyOf(entry.subject), entry]));
      const running = entries.filter(({ subject, newest }) => this.#previous && subject.call && newest !== undefined);
      const unheard = new Set(entries);
      asked = { source: newSource(), entries: named, stale: new Set(), unheard, awaited: new Set(running) };
      if (stream === this.#stream) this.#isOutdated = false;
      return this.#request(entries);
    };
    return listen(this.#transport, next, {
      signal: stream.signal,
      isServed: () => asked.unheard.size === 0,
      opened: () => {
        if (stream === this.#stream && this.#isOpening) this.#takeoverTimer = setTimeout(() => this.#takeOver(), TAKEOVER_MAX_MS);
        progress();
      },
      receive: (data) => {
        this.#receive(data, asked);
        progress();
      },
      interrupt: (failure) => {
        if (stream !== this.#stream) return stream.abort();
        // The old stream may have taken the last connection, or the last of the user's limits.
        const isRoutine = failure.isRoutine || this.#previous?.signal.aborted === false;
        this.#takeOver();
        // An entry that this request has found stale keeps its own cause.
        for (const entry of this.#entries) if (!asked.stale.has(entry)) entry.interrupt(failure.toError(), isRoutine);
      },
    });
  }

  /**
   * @param {Entry[]} entries
   * @returns {Call}
   */
  #request(entries) {
    const [entities, queries] = /** @type {object[][]} */ ([[], []]);
    for (const { subject, name } of entries) {
      if (subject.call) queries.push({ name, path: pathOf(subject.call, this.#transport.session.isWhole) });
      else entities.push(subject);
    }
    return { method: "POST", path: ["watch"], body: JSON.stringify(queries.length > 0 ? { entities, queries } : { entities }) };
  }

  /**
   * @param {string} data
   * @param {Asked} asked
   */
  #receive(data, { source, entries, stale, unheard, awaited }) {
    const message = objectOrNothing(data);
    if (message?.id === undefined && message?.query === undefined) throw new Error("a message does not come from a Berth gateway");
    const entry = entries.get(message.query ?? keyOf(message));
    if (entry === undefined) return;
    awaited.delete(entry);
    unheard.delete(entry);
    if (!this.#entries.has(entry)) return;
    const failure = entry.receive(message, source);
    if (failure === undefined) return void stale.delete(entry);
    stale.add(entry);
    // A gateway that can read nothing may be cut off from the nodes, so another one is tried.
    if ([...this.#entries].every((each) => stale.has(each))) throw failure;
  }
}
