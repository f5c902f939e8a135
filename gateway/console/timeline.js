// The card with an entity's events, newest first, each with its cause. It loads one page, however long the history is.

import { difference } from "./diff.js";
import { h, isInUse } from "./dom.js";
import { count, time } from "./format.js";
import { listing, preview } from "./json.js";
import { card, empty, failure, loading, step, verbatim } from "./notices.js";
import { attempt, coalesce } from "./poll.js";
import { linkHere, numberParam, senderOf } from "./routes.js";

/**
 * @import { HistoryEvent } from "./client/index.js"
 * @import { Child } from "./dom.js"
 * @import { Subject } from "./entity.js"
 * @typedef {{ top: number, events: HistoryEvent[] }} Window The events of the `PAGE_SIZE` versions up to `top`.
 */

const PAGE_SIZE = 25;
const PAUSE_MS = 250;

/**
 * @param {Subject} subject
 * @param {import("./api.js").Access} access
 * @returns {import("./entity.js").Card}
 */
export function timelineCard(subject, access) {
  /** @type {import("./poll.js").Loaded<Window>} */
  let loaded = {};
  let loadedAt = subject.head;
  let revealed = /** @type {number | null} */ (null);

  const load = coalesce(subject.signal, PAUSE_MS, async () => {
    const { head } = subject;
    if (!head?.version) return;
    const top = topOf(head.version, loaded.data?.top);
    if (top === loaded.data?.top && loadedAt === head) return;
    // New events would push out the one that the user has focused or selected, so the list waits.
    const isLive = numberParam("version") === null && loadedAt !== head;
    if (isLive && top > PAGE_SIZE && isInUse(document.querySelector(".timeline"))) return void load();
    loaded = await attempt(read(subject, top));
    loadedAt = head;
    subject.draw();
  });

  function view() {
    const newest = subject.head?.version ?? 0;
    if (newest === 0)
      return card(
        "Timeline",
        null,
        empty("No events yet", "Each event appears here with its cause, as soon as it is written."),
      );
    if (!loaded.data) return card("Timeline", null, loaded.error ? failure(loaded.error, load) : loading("events"));
    const { top, events } = loaded.data;
    const selected = numberParam("version");
    if (selected !== revealed && events.some(({ version }) => version === selected)) {
      revealed = selected;
      queueMicrotask(revealSelected);
    }
    const oldest = events[0]?.version ?? 1;
    const hasOlder = oldest > 1 && oldest === top - PAGE_SIZE + 1;
    const steps = newest > PAGE_SIZE && [
      step("Newer", top < newest && linkHere({ version: Math.min(top + PAGE_SIZE, newest) })),
      step("Older", hasOlder && linkHere({ version: oldest - 1 })),
    ];
    const list = h(
      "ol.timeline",
      null,
      events.toReversed().map((event) => entry(event, event.version === selected)),
    );
    const range = events.length > 0 && `${count(oldest)}–${count(top)} of ${count(newest)}`;
    const removed =
      !hasOlder && (oldest > 1 || !events.length) && h("p.muted.padded", null, "Earlier events are no longer kept.");
    const lacksCauses = access.principal !== null && events.length > 0 && !events.some(causeOf);
    const hint =
      lacksCauses && h("p.muted.padded", null, "To see the causes of events, the API credential needs the role audit.");
    return card("Timeline", [range, steps], list, removed, hint);
  }

  return { load, view };
}

/**
 * Shows who or what has caused an event. A message links to the version of its sender that sent it.
 * @param {HistoryEvent} event
 * @returns {Child}
 */
export function causeOf({ causation, principal }) {
  const sender = causation ? senderOf(causation) : null;
  if (sender)
    return ["Message from ", h("a", { href: sender.href }, verbatim(sender.key), ` at version ${sender.version}`)];
  return causation ? ["Message ", verbatim(causation)] : principal && ["By ", verbatim(principal)];
}

/**
 * Chooses the newest version of the page. It stays while the selected version is on the page.
 * @param {number} newest
 * @param {number | undefined} shown
 */
function topOf(newest, shown) {
  const selected = Math.min(numberParam("version") ?? Infinity, newest);
  if (newest <= PAGE_SIZE || numberParam("version") === null) return newest;
  if (shown && shown <= newest && selected <= shown && selected > shown - PAGE_SIZE) return shown;
  return Math.max(selected, PAGE_SIZE);
}

/**
 * @param {Subject} subject
 * @param {number} top
 * @returns {Promise<Window>}
 */
async function read({ entity, signal }, top) {
  /** @type {HistoryEvent[]} */
  const events = [];
  // A page of the API may be short if its events are large.
  for (let after = /** @type {number | null} */ (Math.max(top - PAGE_SIZE, 0)); after !== null && after < top;) {
    /** @type {import("./client/index.js").HistoryPage} */
    const page = await entity.history({ after, limit: top - after, signal });
    events.push(...page.events.filter(({ version }) => version <= top));
    after = page.next;
  }
  return { top, events };
}

/**
 * @param {HistoryEvent} event
 * @param {boolean} isSelected
 */
function entry(event, isSelected) {
  const { version, type, data, traceparent } = event;
  const cause = causeOf(event);
  const label = `Version ${count(version)}: ${type}`;
  const title = h(
    "a",
    { href: linkHere({ version }), "aria-label": label, "aria-current": isSelected && "true" },
    h("span.ordinal", null, count(version)),
    type,
  );
  return h(
    "li",
    { key: version, class: isSelected && "selected" },
    h("div.event-head", null, title, time(event.time)),
    isSelected ? listing(difference(data, data).lines, "Data of the event") : preview(data),
    cause && h("p.cause", null, cause),
    isSelected && traceparent && h("p.cause", null, "Trace ", h("code", null, traceparent.split("-")[1])),
  );
}

/** Scrolls the list, but not the page, because the user may be holding the slider. */
function revealSelected() {
  const item = /** @type {HTMLElement | null} */ (document.querySelector(".timeline > .selected"));
  const list = item?.parentElement;
  if (!item || !list) return;
  const top = item.offsetTop - list.scrollTop;
  if (top < 0 || top + item.offsetHeight > list.clientHeight) list.scrollTop = item.offsetTop - list.clientHeight / 3;
}
