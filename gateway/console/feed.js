// The view of the newest events of all entities. The change feed only reads forwards, so this first searches for a time
// from which few events follow, and then polls from there.

import { feedPage, gatewayNow } from "./api.js";
import { causeOf } from "./causes.js";
import { RefusedError } from "./client/index.js";
import { h, isInUse, render, submitting } from "./dom.js";
import { count, some, time } from "./format.js";
import { preview } from "./json.js";
import { feedKinds, sortedKinds } from "./kinds.js";
import { badge, card, empty, feedIsOff, heading, progressOf, table, verbatim } from "./notices.js";
import { attempt, poll } from "./poll.js";
import { current, link } from "./routes.js";

/**
 * @import { FeedEvent, FeedQuery } from "./client/index.js"
 * @typedef {{ events: FeedEvent[], cursor: string, caughtUp: boolean, isSample?: boolean }} Batch
 *   `isSample` means that events arrived too quickly to find the newest ones.
 * @typedef {(start: Pick<FeedQuery, "from" | "cursor">) => Promise<Batch>} Reader
 */

const POLL_MS = 1000;
const ROWS_MAX = 100;
/** A read that finds this many events stops, and the view skips ahead. */
const BATCH_MAX = 300;
const PAGES_MAX = 4;
/** The search ends once it has this many events, or after this many reads. */
const ENOUGH = 30;
const PROBES_MAX = 24;
/** The search looks this many seconds back, one after the other, and then at the whole feed. */
const LOOKBACKS = [2, 60, 3600, 86_400, 30 * 86_400];

/** @type {import("./main.js").View} */
export function feedView({ root, signal }) {
  /** @type {import("./poll.js").Loaded<Batch | undefined>} */
  let loaded = {};
  /** @type {import("./client/index.js").KindDescription[]} */
  let kinds = [];
  /** @type {{ named?: string[] } | null | undefined} */
  let served;
  let following = new AbortController();
  let isPaused = false;
  /** @type {FeedEvent[]} */
  let rows = [];

  const isOff = () => served === null && !current().params.has("kind");

  function draw() {
    const offered = kinds.filter(
      ({ kind, replicated }) => replicated || (served !== null && (served?.named?.includes(kind) ?? true)),
    );
    const form = filterForm(offered.map(({ kind }) => kind));
    if (isOff()) {
      const off = feedIsOff("This view shows the change feed.");
      return render(root, heading("Feed"), card("Newest events", null, offered.length > 0 && form, off));
    }
    // New rows would push out the one that the user has focused or selected.
    const isHeld = loaded.data !== undefined && (isPaused || isInUse(root.querySelector("tbody")));
    if (!isHeld) rows = loaded.data?.events ?? [];
    const behind = loaded.data?.caughtUp === false && badge("warn", "Some events are not shown");
    const status = loaded.data && !loaded.error && [isHeld ? badge("plain", "Paused") : badge("good", "Live"), behind];
    const toggle = () => {
      isPaused = !isPaused;
      draw();
    };
    const pause = h("button", { type: "button", onclick: toggle }, isPaused ? "Resume" : "Pause");
    const none = empty("No events yet", "Events appear here as soon as a command writes one that matches.");
    const content =
      loaded.data &&
      (rows.length ? table("Events", ["Time", "Entity", ">Version", "Event", "Data"], rows.map(row)) : none);
    const scope = served?.named && h("span.facts", null, `The feed has only ${some(served.named)}.`);
    const events = card("Newest events", pause, form, progressOf(loaded, "the newest events"), content);
    render(root, heading("Feed", status, scope), events);
  }

  /** @param {AbortSignal} visible */
  async function load(visible) {
    if (served === undefined) served = await feedKinds(visible);
    return isOff() ? undefined : advance(readerOf(served?.named, visible), loaded.data);
  }

  function follow() {
    following.abort();
    following = new AbortController();
    [loaded, rows, isPaused] = [{}, [], false];
    poll(AbortSignal.any([signal, following.signal]), POLL_MS, load, (next) => {
      loaded = next;
      draw();
    });
    draw();
  }

  void attempt(sortedKinds(signal)).then(({ data = [] }) => {
    kinds = data.filter(({ kind }) => !kind.startsWith("berth-"));
    draw();
  });
  follow();
  return follow;
}

/**
 * @param {string[] | undefined} served The kinds to name if the URL has none.
 * @param {AbortSignal} signal
 * @returns {Reader}
 */
function readerOf(served, signal) {
  const { params } = current();
  const filter = {
    kinds: params.has("kind") ? params.getAll("kind") : served,
    prefix: params.get("prefix") ?? undefined,
    limit: BATCH_MAX,
    signal,
  };
  return async (start) => {
    let batch = await feedPage({ ...filter, ...start });
    for (let pages = 1; pages < PAGES_MAX && !batch.caughtUp && batch.events.length < BATCH_MAX; pages++) {
      const page = await feedPage({ ...filter, cursor: batch.cursor });
      batch = { ...page, events: [...batch.events, ...page.events] };
    }
    return batch;
  };
}

/**
 * Adds the events since the last poll. The result has the newest first.
 * @param {Reader} read
 * @param {Batch | undefined} known
 * @returns {Promise<Batch>}
 */
async function advance(read, known) {
  let batch;
  try {
    batch = await (known ? read({ cursor: known.cursor }) : newest(read));
  } catch (error) {
    // A recovery may have undone the events that are shown.
    if (known && error instanceof RefusedError && error.code === "history-changed") return advance(read, undefined);
    throw error;
  }
  // The burst is over, so its last events can be found now.
  if (known?.isSample && batch.events.length === 0) return advance(read, undefined);
  const isSample = known ? isTooLong(batch) : batch.isSample === true;
  const cursor = isTooLong(batch) ? (await read({ from: "now" })).cursor : batch.cursor;
  const events = withoutErased([...batch.events, ...(known?.events ?? [])]).toSorted(
    (a, b) => Date.parse(b.time) - Date.parse(a.time) || b.version - a.version,
  );
  return { events: events.slice(0, ROWS_MAX), cursor, caughtUp: batch.caughtUp, isSample };
}

/**
 * Drops the events that a later erasure among them has removed.
 * @param {FeedEvent[]} events
 */
function withoutErased(events) {
  const erasures = events.filter(
    ({ type, data }) => type === "berth-deleted" && /** @type {{ erased?: true }} */ (data).erased,
  );
  return events.filter(
    ({ kind, id, version }) => !erasures.some((it) => it.kind === kind && it.id === id && it.version > version),
  );
}

/**
 * Looks further and further back until there are enough events. If there are too many, it halves the interval between
 * that time and the last one with too few.
 * @param {Reader} read
 */
async function newest(read) {
  const now = gatewayNow();
  let tooFew = now;
  /** @type {{ from: number, batch: Batch } | undefined} */
  let tooMany;
  /** @type {Batch | undefined} */
  let best;
  for (let probe = 0; probe < PROBES_MAX; probe++) {
    const lookback = LOOKBACKS[probe];
    const from = tooMany ? Math.floor((tooMany.from + tooFew) / 2) : lookback ? now - lookback * 1000 : 0;
    const batch = await read({ from: from ? new Date(from) : "start" });
    if (isTooLong(batch)) {
      const first = Math.min(...batch.events.map((event) => Date.parse(event.time)));
      tooMany = { from: Math.max(from, Math.min(first, tooFew)), batch };
      // While events pour in, any recent ones will do.
      if (probe === 0) return { ...batch, isSample: true };
      if (tooFew - tooMany.from < 2) break;
    } else {
      [best, tooFew] = [batch, from];
      if (batch.events.length >= ENOUGH || from === 0) break;
    }
  }
  return /** @type {Batch} */ (best?.events.length ? best : (tooMany?.batch ?? best));
}

/** @param {Batch} batch */
function isTooLong({ events, caughtUp }) {
  return !caughtUp && events.length >= BATCH_MAX;
}

/** @param {string[]} kinds */
function filterForm(kinds) {
  const { params } = current();
  const kind = params.get("kind") ?? "";
  const onsubmit = submitting((values) => {
    location.hash = link(["feed"], { kind: String(values.get("kind")), prefix: String(values.get("prefix")) });
  });
  const options = [...new Set(["", kind, ...kinds])]
    .toSorted()
    .map((name) => h("option", { key: name, value: name }, name || "All kinds"));
  return h(
    "form.row.filters",
    { onsubmit, role: "search" },
    h("select", { name: "kind", "aria-label": "Kind", value: kind }, options),
    h("input.grow", {
      name: "prefix",
      value: params.get("prefix") ?? "",
      "aria-label": "Beginning of the ids",
      placeholder: "Beginning of the ids",
    }),
    h("button", null, "Filter"),
  );
}

/** @param {FeedEvent} event */
function row(event) {
  const { kind, id, version, type, data } = event;
  const cause = causeOf(`${kind}/${id}`, event);
  return h(
    "tr",
    { key: `${kind}/${id}@${version}` },
    h("td.muted", null, time(event.time)),
    h(
      "th.id",
      { scope: "row" },
      h("a", { href: link(["entities", kind, id], { version }) }, verbatim(`${kind}/${id}`)),
    ),
    h("td.number", null, count(version)),
    h("td.type", null, type),
    h("td.wide", null, preview(data), cause && h("p.cause", null, cause)),
  );
}
