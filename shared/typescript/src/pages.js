// A live list that grows page by page. Each page is a live query with a fixed end, where the next one begins. So a change makes no
// gap, and pushes no row out. A query without states first looks up where that end is. The gateway does not tell whether rows
// follow a fixed end, so one more query watches the first row beyond the list.

import { onAbort } from "./abort.js";
import { LISTS, defer } from "./batch.js";
import { transportOf } from "./call.js";
import { RefusedError, checkOptions } from "./errors.js";
import { OptimisticRows } from "./optimistic.js";
import { queryCall } from "./query.js";
import { watcherOf } from "./status.js";
import { WATCHES } from "./watch.js";

/** @typedef {import("./index.js").Page} Result */
/** @typedef {import("./index.js").Pages} Pages */
/** @typedef {{ cursor?: string, through?: string, limit: number, states?: boolean }} Range */
/** @typedef {WeakMap<object, Pages>} Lengths The last confirmed list that each user has had, by tenure. */
/** @typedef {import("./index.js").PagesOptions & { [LENGTHS]?: Lengths, [PREVIEW]?: (list: Pages) => void }} Options */
/**
 * @typedef {object} Part A watched range.
 * @property {Range} range
 * @property {import("./entry.js").Entry} [entry]
 * @property {Result} [result]
 * @property {Error} [outage]
 * @property {() => void} stop
 */
/**
 * @typedef {object} Change Parts that replace others once they all have a result. Until then, the old ones are shown.
 * @property {"end" | "more" | "extend" | "middle" | "split"} purpose With "end" and "middle", its one part only looks for a cursor.
 * "more" adds a page, and "extend" moves the end of the last one.
 * @property {Part[]} old
 * @property {Part[]} parts
 */

/** The key under which the options may hold `Lengths`, so that a list which is begun again is as long as before. */
export const LENGTHS = Symbol("lengths");
/** The key under which they may hold a listener for the optimistic rows of a list that has not loaded. */
export const PREVIEW = Symbol("preview");
/** The gateway's default and largest size of a page. */
const SIZE_DEFAULT = 100;
const LIMIT_MAX = 1000;
/** The most pages that splits add to those that were loaded. Beyond that, the list lets its last page go. */
const SPLITS_MAX = 8;
const RELOADS_MAX = 5;

/**
 * @param {import("./index.js").Client} client
 * @param {string} kind
 * @param {import("./index.js").LiveQuery} query
 * @param {(list: any) => void} listener
 * @param {Options} [options]
 * @returns {import("./index.js").Loader}
 */
export function watchPages(client, kind, query, listener, options = {}) {
  const transport = transportOf(client, "a client");
  checkOptions(query, ["where", "order", "limit", "states", "include", "partial"]);
  queryCall(kind, query);
  if (!["undefined", "function"].includes(typeof options?.optimistic)) throw new TypeError("optimistic must be a function");
  const watcher = watcherOf(transport, listener, options, ["optimistic"]);
  const list = new List({ transport, watches: Reflect.get(client, WATCHES), kind, query }, watcher, options);
  onAbort(watcher.signal, transport.credentials.observe((cause) => list.startOver(cause)));
  return { loadMore: () => list.loadMore(), stop: watcher.stop };
}

class List {
  #source;
  #watcher;
  #size;
  /** @type {Part[]} */
  #parts = [];
  /** @type {Change | undefined} */
  #change;
  /** @type {Part | undefined} The first row after the last page, while that has a fixed end. */
  #beyond;
  /** The number of pages that the caller has asked for, and of those that it has got. */
  #wanted = 1;
  #loaded = 0;
  /** True until it has all wanted pages for the first time. */
  #isLoading = true;
  /** True if the caller has not seen the latest state. */
  #hasNews = false;
  #hasWorked = false;
  /** The number of reloads since the list was last whole. */
  #reloads = 0;
  #lengths;
  /** @type {Pages | undefined} What it has had before, while it is being loaded again. */
  #former;
  /** @type {OptimisticRows | undefined} */
  #optimistic;
  #preview;

  /**
   * @param {{ transport: import("./call.js").Transport, watches: import("./watch.js").Watches, kind: string,
   *   query: import("./index.js").LiveQuery }} source
   * @param {import("./status.js").Watcher<Pages>} watcher
   * @param {Options} options
   */
  constructor(source, watcher, { optimistic, [LENGTHS]: lengths = new WeakMap(), [PREVIEW]: preview }) {
    this.#preview = preview;
    this.#source = source;
    this.#watcher = watcher;
    this.#lengths = lengths;
    this.#size = source.query.limit ?? SIZE_DEFAULT;
    if (optimistic) this.#expect(optimistic);
    this.#load();
  }

  loadMore() {
    if (this.#wanted > this.#loaded || !this.#hasMore || this.#watcher.signal.aborted) return;
    this.#wanted += 1;
    this.#changed();
  }

  /** @param {Error} cause */
  startOver(cause) {
    this.#optimistic?.clear();
    this.#load();
    this.#watcher.report(false, cause);
  }

  get #hasMore() {
    return Boolean(this.#parts.at(-1)?.result?.next) && !this.#isEmptyBeyond;
  }

  get #isEmptyBeyond() {
    const { range, result } = this.#beyond ?? {};
    return result?.entities.length === 0 && !result.next && range?.cursor === this.#parts.at(-1)?.range.through;
  }

  /** The number of rows that it lacks for one page, although more match. Without room for splits, only an empty list lacks any. */
  get #shortfall() {
    const count = this.#parts.reduce((sum, { result }) => sum + (result?.entities.length ?? 0), 0);
    const hasRoom = count === 0 || this.#parts.length < this.#loaded + SPLITS_MAX;
    return this.#hasMore && hasRoom ? Math.max(this.#size - count, 0) : 0;
  }

  /** @param {NonNullable<Options["optimistic"]>} apply */
  #expect(apply) {
    const { transport, watches, kind } = this.#source;
    const waiting = [...transport.outbox.expected].filter((command) => command.kind === kind);
    const restart = () => [...this.#parts, ...(this.#change?.parts ?? [])].forEach(({ entry }) => entry && watches.restart(entry));
    const rows = (this.#optimistic = new OptimisticRows(apply, waiting, restart, () => this.#changed()));
    const stop = transport.outbox.observe(kind, (command) => [rows.note(command), this.#changed()]);
    onAbort(this.#watcher.signal, () => [stop(), rows.clear()]);
  }

  /** Begins with the first page, and shows nothing until the list is as long as this user has had it. */
  #load() {
    const tenure = this.#source.transport.credentials.last?.tenure;
    this.#cancel();
    this.#parts.splice(0).forEach((part) => part.stop());
    this.#beyond = void this.#beyond?.stop();
    this.#former = tenure && this.#lengths.get(tenure);
    [this.#wanted, this.#loaded, this.#isLoading] = [this.#formerPages, 0, true];
    this.#plan();
    if (this.#preview && this.#optimistic?.isWaiting) queueMicrotask(() => this.#changed());
  }

  get #formerPages() {
    return Math.ceil((this.#former?.rows.length ?? 0) / this.#size) || 1;
  }

  /** Rows move and new ones arrive while the pages are loaded again, so the same number of pages may not reach as far. */
  #fallsShort() {
    const former = this.#former?.rows ?? [];
    if (!this.#hasMore || this.#loaded >= this.#formerPages + SPLITS_MAX) return false;
    const [ids, last] = [this.#shown().rows, this.#parts.at(-1)?.result?.entities ?? []].map((rows) => new Set(rows.map(({ id }) => id)));
    // A missing row may also be gone, so the search ends with the first page that has none of the former rows.
    return ids.size < former.length || (former.some(({ id }) => !ids.has(id)) && former.some(({ id }) => last.has(id)));
  }

  /** @param {Range} range */
  #open(range) {
    const { watches, kind, query } = this.#source;
    const subject = { call: queryCall(kind, { ...query, ...range }) };
    /** @type {Part} */
    const part = { range, stop: () => {} };
    const receive = (/** @type {Result} */ result) => {
      [part.result, this.#hasWorked] = [result, true];
      this.#hasNews ||= this.#parts.includes(part) || (part === this.#beyond && this.#isEmptyBeyond);
      defer(LISTS, this.#update);
    };
    /** @type {import("./status.js").Report} */
    const onStatus = (_, outage) => {
      part.outage = outage;
      // A refusal is followed by `onError`, and the list may get over it.
      if (outage instanceof RefusedError && outage.code === "invalid-request") return;
      this.#report();
    };
    const stop = watches.add(subject, receive, { signal: this.#watcher.signal, onStatus, onError: (error) => this.#fail(part, error) });
    const entry = (part.entry = watches.entryOf(subject));
    // Even an unchanged result may end an optimistic row.
    const settle = () => this.#optimistic?.isWaiting && this.#changed();
    entry?.observers.add(settle);
    if (entry) entry.hasWorked ||= this.#hasWorked;
    const forget = onAbort(this.#watcher.signal, () => entry?.observers.delete(settle));
    part.stop = () => void [stop(), forget(), entry?.observers.delete(settle)];
    return part;
  }

  #report() {
    const cause = [...this.#parts, ...(this.#change?.parts ?? [])].find((each) => each.outage)?.outage;
    if (cause || this.#change?.parts.some(({ result }) => result) || this.#parts.length > 0) this.#watcher.report(cause === undefined, cause);
  }

  /**
   * A page has room beyond the size at which it is split, so that no row is missing meanwhile.
   * @param {string | undefined} cursor
   * @param {string | undefined} through Undefined if the page goes to the end of the query.
   * @returns {Range}
   */
  #between(cursor, through) {
    return { cursor, through, limit: Math.min(this.#size * 3, LIMIT_MAX) };
  }

  /**
   * Returns true if a page has all rows of its range.
   * @param {Part} part
   */
  #isWhole({ range, result }) {
    return !result?.next || result.next === range.through;
  }

  #changed() {
    this.#hasNews = true;
    defer(LISTS, this.#update);
  }

  #update = () => {
    if (this.#watcher.signal.aborted) return;
    if (this.#change?.parts.every(({ result }) => result)) this.#complete(this.#change);
    if (this.#change === undefined) this.#plan();
    if (this.#change === undefined) this.#watchBeyond();
    // A part that has been replaced takes its outage with it.
    this.#report();
    this.#isLoading &&= this.#loaded < this.#wanted || (this.#former !== undefined && this.#change !== undefined);
    if (!this.#isLoading) this.#former = undefined;
    if (!this.#hasNews) return;
    // A list that has lost all its rows at once keeps showing them until the next ones are there.
    const isReady = !this.#isLoading && this.#shortfall < this.#size && this.#parts.every((part) => this.#isWhole(part));
    const confirmed = isReady ? this.#shown() : undefined;
    const tenure = this.#source.transport.credentials.last?.tenure;
    if (confirmed && tenure) this.#lengths.set(tenure, confirmed);
    if (confirmed) [this.#hasNews, this.#reloads] = [false, 0];
    const { purpose = "", old = [] } = this.#change ?? {};
    const mayGoBack = ["split", "extend"].includes(purpose) && old.some(({ entry }) => !entry?.isFramed);
    const list = this.#optimistic ? this.#optimistic.add(confirmed, this.#parts.flatMap(({ entry }) => entry ?? []), mayGoBack) : confirmed;
    if (list) this.#watcher.emit(list);
    else if (this.#optimistic) this.#preview?.(this.#optimistic.preview());
  };

  #plan() {
    const full = this.#parts.find((part) => !this.#isWhole(part) || (part.result?.entities.length ?? 0) > this.#size * 2);
    if (full?.result) {
      return this.#begin("middle", [full], [{ ...full.range, limit: Math.ceil(full.result.entities.length / 2) || 1, states: false }]);
    }
    if (this.#loaded > 0 && !this.#hasMore) this.#wanted = this.#loaded;
    if (this.#former && this.#wanted === this.#loaded && this.#fallsShort()) this.#wanted += 1;
    if (this.#wanted === this.#loaded) return this.#extend();
    const last = this.#parts.at(-1);
    if (this.#former?.hasMore === false && this.#loaded + 1 === this.#wanted) {
      // A list that has reached the end of its query does so again.
      this.#begin("more", [], [this.#between(last?.range.through, undefined)]);
    } else {
      this.#begin("end", [], [{ cursor: last?.range.through, limit: this.#size, states: false }]);
    }
  }

  /** Moves the end of the last page if the list is short, or if no row follows. Adding a page each time would use up the queries. */
  #extend() {
    const [last, limit] = [this.#parts[this.#parts.length - 1], this.#shortfall];
    if (this.#isEmptyBeyond) this.#begin("extend", [last], [this.#between(last.range.cursor, undefined)]);
    else if (limit > 0) this.#begin("end", [last], [{ cursor: last.range.through, limit, states: false }]);
  }

  #watchBeyond() {
    const cursor = this.#parts.at(-1)?.range.through;
    if (cursor === this.#beyond?.range.cursor) return;
    this.#beyond?.stop();
    this.#beyond = cursor === undefined ? undefined : this.#open({ cursor, limit: 1, states: false });
  }

  /**
   * @param {Change["purpose"]} purpose
   * @param {Part[]} old
   * @param {Range[]} ranges
   */
  #begin(purpose, old, ranges) {
    this.#change = { purpose, old, parts: ranges.map((range) => this.#open(range)) };
  }

  /** @param {Change} change */
  #complete({ purpose, old, parts }) {
    this.#change = undefined;
    if (purpose === "end" || purpose === "middle") {
      const [{ range, result, stop }] = parts;
      const found = result?.next ?? range.through;
      if (purpose === "end") this.#begin(old.length > 0 ? "extend" : "more", old, [this.#between((old[0]?.range ?? range).cursor, found)]);
      // The page may have shrunk meanwhile. Its own result then follows.
      else if (found !== range.through) this.#begin("split", old, [this.#between(range.cursor, found), this.#between(found, range.through)]);
      return stop();
    }
    const start = old.length > 0 ? this.#parts.indexOf(old[0]) : this.#parts.length;
    this.#parts = [...this.#parts.slice(0, start), ...parts, ...this.#parts.slice(start + old.length)];
    old.forEach((part) => part.stop());
    if (purpose === "more") this.#loaded += 1;
    if (this.#parts.length > this.#loaded + SPLITS_MAX) this.#parts.pop()?.stop();
    this.#hasNews = true;
  }

  #cancel() {
    this.#change?.parts.forEach((part) => part.stop());
    this.#change = undefined;
  }

  /**
   * A refused cursor means that another index has taken over. The list is then loaded again.
   * @param {Part} part
   * @param {Error} error
   */
  #fail(part, error) {
    // The list can do without that query, which may be too broad although the pages are not.
    if (part === this.#beyond) return;
    const hasCursor = part.range.cursor !== undefined || part.range.through !== undefined;
    const isOutdated = hasCursor && error instanceof RefusedError && error.code === "invalid-request";
    if (!isOutdated || (this.#reloads += 1) > RELOADS_MAX) return this.#watcher.end(error);
    this.#load();
  }

  /** Without frames, a row whose sort value has changed may be in two pages for a moment. The higher version counts. */
  #shown() {
    const results = this.#parts.map(({ result }) => /** @type {Result} */ (result));
    const unreadable = Math.max(...results.map((result) => result.unreadable ?? 0));
    return {
      rows: newestOnce(results.flatMap(({ entities }) => entities), ({ id }) => id),
      included: newestOnce(results.flatMap(({ included = [] }) => included), ({ kind, id }) => `${kind}/${id}`),
      hasMore: this.#hasMore,
      loadingMore: this.#wanted > this.#loaded,
      ...(unreadable > 0 && { unreadable }),
    };
  }
}

/**
 * @template {{ version: number }} T
 * @param {T[]} items
 * @param {(item: T) => string} keyOf
 */
function newestOnce(items, keyOf) {
  /** @type {Map<string, T>} */
  const newest = new Map();
  for (const item of items) if (item.version > (newest.get(keyOf(item))?.version ?? -1)) newest.set(keyOf(item), item);
  return items.filter((item) => newest.get(keyOf(item)) === item);
}
