// Finds the chain of an event: the command or timer that began it, and every event that followed from that through messages
// and calls. Events name only their causes, so the way back is certain. The way forward is a search in the histories of the
// entities that are known to take part, and in the feed, which also has those that sent no answer.

import { berth, feedPage, gatewayNow } from "./api.js";
import { originOf } from "./causes.js";
import { RefusedError } from "./client/index.js";
import { present } from "./history.js";
import { feedKinds } from "./kinds.js";
import { attempt } from "./poll.js";
import { splitKey } from "./routes.js";

/**
 * @import { HistoryEvent } from "./client/index.js"
 * @typedef {object} Step One decision of an entity.
 * @property {string} key
 * @property {number} version The entity's version after it.
 * @property {HistoryEvent} last
 * @property {HistoryEvent[]} events
 * @typedef {"beginning" | "size" | "history" | "feed" | "some-kinds" | "no-feed"} Gap A reason why steps may be missing.
 * @typedef {{ steps: Step[], gaps: Set<Gap> }} Chain The steps are in the order of their times, so causes come first.
 */

export const STEPS_MAX = 200;
/** Limits on the reads of one search. */
const HOPS_BACK_MAX = 50;
const HISTORIES_MAX = 20;
const FEED_SCANS_MAX = 4;
const FEED_PAGES_MAX = 3;
const PAGE_SIZE = 1000;
/** A scan of the feed is taken to cover at least this time. */
const BURST_MS = 1000;

/**
 * The result is null if the entity has no such event.
 * @param {string} key
 * @param {number} version
 * @param {AbortSignal} signal
 * @returns {Promise<Chain | null>}
 */
export async function findChain(key, version, signal) {
  const search = new Search(signal);
  const first = await search.goBack(key, version);
  if (!first) return null;
  let steps = search.follow(first);
  while (steps.length < STEPS_MAX && (await search.widen(steps))) steps = search.follow(first);
  if (steps.length >= STEPS_MAX) search.gaps.add("size");
  return { steps: steps.toSorted((a, b) => micros(a.last.time) - micros(b.last.time)), gaps: search.gaps };
}

/**
 * Reads a time of the API as microseconds since 1970. A `Date` has only milliseconds.
 * @param {string} time
 */
export function micros(time) {
  const [, fraction = ""] = /\.(\d+)/.exec(time) ?? [];
  return Date.parse(time.replace(/\.\d+/, "")) * 1000 + Number(fraction.padEnd(6, "0").slice(0, 6));
}

class Search {
  /** @type {Set<Gap>} */
  gaps = new Set();
  /** @type {Map<string, Step>} Every decision that was read, by its entity and time. */
  #decisions = new Map();
  /** @type {Set<string>} */
  #searched = new Set();
  /** @type {{ from: number, to: number }[]} The times that scans of the feed have covered. */
  #scans = [];
  /** @type {Promise<{ named?: string[] } | null> | undefined} */
  #kinds;
  #signal;

  /** @param {AbortSignal} signal */
  constructor(signal) {
    this.#signal = signal;
  }

  /**
   * Follows the causes of an event, and returns the earliest step that can be read.
   * @param {string} key
   * @param {number} version
   */
  async goBack(key, version) {
    let step = await this.#stepAt(key, version);
    for (let hops = 0; step; hops++) {
      const origin = originOf(step.key, step.last);
      if (!origin) break;
      const { data } = hops < HOPS_BACK_MAX ? await attempt(this.#stepAt(origin.key, Number(origin.version))) : {};
      if (!data) {
        this.gaps.add("beginning");
        break;
      }
      step = data;
    }
    return step;
  }

  /**
   * Lists `first` and its effects, among the decisions that were read so far.
   * @param {Step} first
   */
  follow(first) {
    const effects = Map.groupBy(this.#decisions.values(), ({ last }) => last.causation?.replace(/\.\d+$/, ""));
    const steps = new Set([first]);
    for (const { key, version } of steps)
      for (const effect of effects.get(`${key}@${version}`) ?? []) if (steps.size < STEPS_MAX) steps.add(effect);
    return [...steps];
  }

  /**
   * Reads where further effects of these steps may be. Returns false if there is no such place left.
   * @param {Step[]} steps
   */
  async widen(steps) {
    const since = Date.parse(steps[0].last.time);
    const keys = new Set(steps.flatMap(({ key, last }) => [key, originOf(key, last)?.from ?? key]));
    const unread = [...keys].filter((key) => !this.#searched.has(key));
    const next = unread.slice(0, HISTORIES_MAX - this.#searched.size);
    await Promise.all(next.map((key) => this.#readHistory(key, since, steps)));
    if (next.length) return true;

    const times = steps.map(({ last }) => Date.parse(last.time));
    const uncovered = times.filter((at) => !this.#scans.some(({ from, to }) => from <= at && at <= to));
    if (uncovered.length && this.#scans.length < FEED_SCANS_MAX && !this.gaps.has("no-feed")) {
      await this.#scanFeed(Math.min(...uncovered));
      return true;
    }
    if (unread.length && this.gaps.size) this.gaps.add("history");
    return false;
  }

  /**
   * Reads the decision that has written an event. A decision's events have one time, and may begin before the event.
   * @param {string} key
   * @param {number} version
   */
  async #stepAt(key, version) {
    for (const reach of [10, PAGE_SIZE / 2]) {
      const { events } = await this.#read(key, Math.max(version - reach, 0), 2 * reach);
      const event = events.find((each) => each.version === version);
      // A summary stands for events that are gone, unless an undeletion has written it.
      if (!event || (event.type === "berth-summary" && event.causation !== "undeleted")) return null;
      const isWhole =
        events.length < 2 * reach || (events.at(-1)?.time !== event.time && events[0].time !== event.time);
      if (isWhole || reach > 10) return this.#decisions.get(`${key}@${event.time}`);
    }
    return null;
  }

  /**
   * @param {string} key
   * @param {number} since
   * @param {Step[]} steps
   */
  async #readHistory(key, since, steps) {
    this.#searched.add(key);
    // The API gives past states only for times that are over a second ago.
    const at = new Date(Math.min(since - 1, gatewayNow() - 2000));
    const after =
      key === steps[0].key
        ? steps[0].version
        : (await attempt(berth.entity(...splitKey(key)).get({ at, signal: this.#signal }))).data?.version;
    const { data } = await attempt(this.#read(key, after ?? 0, PAGE_SIZE));
    if (!data || data.next !== null) this.gaps.add("history");
  }

  /**
   * @param {string} key
   * @param {number} after
   * @param {number} limit
   */
  async #read(key, after, limit) {
    const entity = berth.entity(...splitKey(key));
    const page = await entity.history({ after: present(after), limit, upcast: false, signal: this.#signal });
    for (const event of page.events) this.#add(key, event);
    return page;
  }

  /** @param {number} from */
  async #scanFeed(from) {
    try {
      const kinds = await (this.#kinds ??= feedKinds(this.#signal));
      if (!kinds) return void this.gaps.add("no-feed");
      const filter = { kinds: kinds.named, limit: PAGE_SIZE, signal: this.#signal };
      /** @type {import("./client/index.js").FeedPage | undefined} */
      let page;
      for (let pages = 0; pages < FEED_PAGES_MAX && !page?.caughtUp; pages++) {
        page = await feedPage({ ...filter, ...(page ? { cursor: page.cursor } : { from: new Date(from) }) });
        for (const event of page.events) this.#add(`${event.kind}/${event.id}`, event);
      }
      this.#scans.push({ from, to: page?.caughtUp ? Infinity : from + BURST_MS });
      if (!page?.caughtUp) this.gaps.add("feed");
      if (kinds.named) this.gaps.add("some-kinds");
    } catch (error) {
      if (!(error instanceof RefusedError)) throw error;
      this.gaps.add("no-feed");
    }
  }

  /**
   * @param {string} key
   * @param {HistoryEvent} event
   */
  #add(key, event) {
    const name = `${key}@${event.time}`;
    const step = this.#decisions.get(name) ?? { key, version: event.version, last: event, events: [] };
    this.#decisions.set(name, step);
    if (step.events.some(({ version }) => version === event.version)) return;
    const later = step.events.findIndex(({ version }) => version > event.version);
    step.events.splice(later < 0 ? step.events.length : later, 0, event);
    if (event.version > step.version) Object.assign(step, { version: event.version, last: event });
  }
}
