// Reads the events of an entity that match the filter in the URL. The API has no such filter, so this reads the history and
// tests each event.

import { stringifyJson } from "./client/index.js";
import { current } from "./routes.js";

/**
 * @import { Entity, HistoryEvent } from "./client/index.js"
 * @typedef {{ type: string, text: string, from: string, to: string }} Filter Empty members match every event.
 * @typedef {{ events: HistoryEvent[], oldest: number }} Matches `oldest` is the lowest version searched, or 1 at the end.
 */

/** One search tests at most this many events. */
const SEARCHED_MAX = 20_000;
const PAGE_SIZE = 1000;

/** @returns {Filter | null} */
export function currentFilter() {
  const { params } = current();
  const [type, text, from, to] = ["type", "text", "from", "to"].map((name) => params.get(name) ?? "");
  return type || text || from || to ? { type, text, from, to } : null;
}

/**
 * The text is searched in an event's data and cause, in any case. Times count in whole seconds, so `to` includes its second.
 * @param {Filter | null} filter
 * @returns {(event: HistoryEvent) => boolean}
 */
export function matcher(filter) {
  if (!filter) return () => true;
  const [from, to] = [Date.parse(filter.from) || -Infinity, Date.parse(filter.to) + 1000 || Infinity];
  // JSON escapes quotes and backslashes, which people type as they see them in a state or as they are.
  const texts = [filter.text, JSON.stringify(filter.text).slice(1, -1)].map((text) => text.toLowerCase());
  return ({ type, time, data, principal = "", causation = "" }) => {
    const at = Date.parse(time);
    if ((filter.type && type !== filter.type) || at < from || at >= to) return false;
    const content = filter.text && `${type}\n${stringifyJson(data)}\n${principal}\n${causation}`.toLowerCase();
    return texts.some((text) => content.includes(text));
  };
}

/**
 * Yields the events after version `after`, up to `top`, page by page. A page of the API may be short if its events are large.
 * @param {Entity} entity
 * @param {number} after
 * @param {number} top
 * @param {AbortSignal} signal
 */
export async function* pagesOf(entity, after, top, signal) {
  for (let next = /** @type {number | null} */ (after); next !== null && next < top;) {
    // Operators see events as they are stored, also those that their kind cannot read.
    const options = { upcast: false, signal };
    /** @type {import("./client/index.js").HistoryPage} */
    const page = await entity.history({ after: present(next), limit: Math.min(top - next, PAGE_SIZE), ...options });
    yield page.events.filter(({ version }) => version <= top);
    next = page.next;
  }
}

/**
 * Searches backwards from version `top`, until it has `wanted` matches. They come oldest first.
 * @param {Entity} entity
 * @param {Filter} filter
 * @param {{ top: number, wanted: number, signal: AbortSignal }} bounds
 * @returns {Promise<Matches>}
 */
export async function searchBack(entity, filter, { top, wanted, signal }) {
  const matches = matcher(filter);
  /** @type {HistoryEvent[]} */
  let events = [];
  let end = top;
  while (end > 0 && top - end < SEARCHED_MAX && events.length <= wanted) {
    const after = Math.max(end - PAGE_SIZE, 0);
    /** @type {HistoryEvent[]} */
    const found = [];
    /** @type {HistoryEvent | undefined} */
    let first;
    for await (const page of pagesOf(entity, after, end, signal)) {
      first ??= page[0];
      found.push(...page.filter(matches));
    }
    events = [...found, ...events];
    // Nothing earlier is kept, or nothing earlier can match.
    end = first?.version !== after + 1 || Date.parse(first.time) < Date.parse(filter.from) ? 0 : after;
  }
  if (events.length <= wanted) return { events, oldest: end + 1 };
  events = events.slice(-wanted);
  return { events, oldest: events[0].version };
}

/**
 * A position for browsing, which holds even just after a restore or a recovery.
 * @param {number} version
 */
export function present(version) {
  return { version, history: "present" };
}
