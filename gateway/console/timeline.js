// The card with an entity's events, newest first, each with its cause. It loads one page, however long the history is.

import { berth } from "./api.js";
import { causeOf } from "./causes.js";
import { difference } from "./diff.js";
import { h, isInUse, submitting } from "./dom.js";
import { exportHistory } from "./export.js";
import { count, localTime, plural, time, utcTime } from "./format.js";
import { currentFilter, pagesOf, searchBack } from "./history.js";
import { listing, preview } from "./json.js";
import { card, empty, failure, loading, step } from "./notices.js";
import { attempt, coalesce } from "./poll.js";
import { current, linkHere, numberParam } from "./routes.js";

/**
 * @import { HistoryEvent } from "./client/index.js"
 * @import { Child } from "./dom.js"
 * @import { Subject } from "./entity.js"
 * @typedef {object} Window The events of the `PAGE_SIZE` versions up to `top`, or as many matches of a filter.
 * @property {number} top
 * @property {HistoryEvent[]} events
 * @property {number} [oldest] With a filter, the lowest version that was searched.
 * @typedef {{ aside: Child, notes: (string | false)[] }} Frame
 */

const PAGE_SIZE = 25;
const PAUSE_MS = 250;
const NO_FILTER = { type: null, text: null, from: null, to: null, before: null };

/**
 * @param {Subject} subject
 * @param {import("./api.js").Access} access
 * @returns {import("./entity.js").Card}
 */
export function timelineCard(subject, access) {
  const { entity, signal } = subject;
  const key = `${entity.kind}/${entity.id}`;
  /** @type {import("./poll.js").Loaded<Window>} */
  let loaded = {};
  let loadedAt = subject.head;
  let searched = "";
  let revealed = /** @type {number | null} */ (null);
  const filtering = filterControls(subject);

  const load = coalesce(signal, PAUSE_MS, async () => {
    const [{ head }, filter] = [subject, currentFilter()];
    if (!head?.version) return;
    // A search is costly, so new events do not repeat it. A deletion does, because it may be an erasure.
    const search = filter ? JSON.stringify([filter, numberParam("before"), head.exists || head.version]) : "";
    if (search !== searched) [loaded, searched] = [{}, search];
    if (filter) {
      if (loaded.data) return;
      subject.draw();
      const top = Math.min((numberParam("before") ?? Infinity) - 1, head.version);
      const matches = searchBack(entity, filter, { top, wanted: PAGE_SIZE, signal });
      loaded = await attempt(matches.then((found) => ({ ...found, top })));
      return subject.draw();
    }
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
    const advice = "Each event appears here with its cause, as soon as it is written.";
    if (newest === 0) return card("Timeline", null, empty("No events yet", advice));
    const { data, error } = loaded;
    const save = h("button.quiet", { type: "button", onclick: () => exportHistory(entity, newest) }, "Export…");
    const tools = [filtering.button(), save];
    if (!data) return card("Timeline", tools, filtering.form(), error ? failure(error, load) : loading("events"));
    const { events } = data;
    const selected = numberParam("version");
    if (selected !== revealed && events.some(({ version }) => version === selected)) {
      revealed = selected;
      queueMicrotask(revealSelected);
    }
    const sent = new Set(events.map(({ causation }) => causation?.replace(/\.\d+$/, "")));
    const entries = events.toReversed().map((event) => entry(key, event, event.version === selected, sent));
    const { aside, notes } =
      data.oldest === undefined ? pageFrame(data, newest) : searchFrame(data, data.oldest, newest);
    const lacksCauses = access.principal !== null && events.length > 0 && !events.some((each) => causeOf(key, each));
    notes.push(lacksCauses && "To see the causes of events, the API credential needs the role audit.");
    return card(
      "Timeline",
      tools,
      filtering.form(),
      entries.length > 0 && h("ol.timeline", null, entries),
      notes.map((note) => note && h("p.muted.padded", null, note)),
      aside && h("div.card-foot", null, aside),
    );
  }

  return { load, view };
}

/**
 * @param {Window} window
 * @param {number} newest
 * @returns {Frame}
 */
function pageFrame({ top, events }, newest) {
  const oldest = events[0]?.version ?? 1;
  const hasOlder = oldest > 1 && oldest === top - PAGE_SIZE + 1;
  const aside = newest > PAGE_SIZE && [
    h("span.muted", null, events.length > 0 && `${count(oldest)}–${count(top)} of ${count(newest)}`),
    step("Newer", top < newest && linkHere({ version: Math.min(top + PAGE_SIZE, newest), at: null })),
    step("Older", hasOlder && linkHere({ version: oldest - 1, at: null })),
  ];
  return { aside, notes: [!hasOlder && (oldest > 1 || !events.length) && "Earlier events are no longer kept."] };
}

/**
 * @param {Window} window
 * @param {number} oldest
 * @param {number} newest
 * @returns {Frame}
 */
function searchFrame({ top, events }, oldest, newest) {
  const found = `${plural(events.length, "match", "matches")} in versions ${count(Math.min(oldest, top))}–${count(top)}`;
  const steps = (top < newest || oldest > 1) && [
    step("Newest", top < newest && linkHere({ before: newest + 1 })),
    step("Search older", oldest > 1 && linkHere({ before: oldest })),
  ];
  return {
    aside: [h("span.muted", { role: "status" }, found), steps],
    notes: [!events.length && (oldest > 1 ? "None of these events matches." : "No event matches.")],
  };
}

/**
 * The filter's form stays out of the way until it is asked for or in use.
 * @param {Subject} subject
 */
function filterControls({ entity, signal, draw }) {
  let isOpen = false;
  /** @type {string[] | undefined} */
  let types;
  const isShown = () => isOpen || currentFilter() !== null;

  function toggle() {
    isOpen = !isShown();
    if (!isOpen && currentFilter()) location.hash = linkHere(NO_FILTER);
    draw();
  }

  function form() {
    if (!isShown()) return null;
    if (!types) {
      types = [];
      void attempt(berth.kinds({ signal })).then(({ data = [] }) => {
        types = Object.keys(data.find(({ kind }) => kind === entity.kind)?.events ?? {});
        draw();
      });
    }
    return filterForm(types);
  }

  const button = () =>
    h("button.quiet", { type: "button", onclick: toggle }, isShown() ? "Remove the filter" : "Filter");
  return { button, form };
}

/** @param {string[]} types */
function filterForm(types) {
  const { params } = current();
  const type = params.get("type") ?? "";
  const onsubmit = submitting((values) => {
    const [type, text, from, to] = ["type", "text", "from", "to"].map((name) => String(values.get(name)));
    location.hash = linkHere({ type, text, from: utcTime(from), to: utcTime(to), before: null });
  });
  /** @type {(label: string, name: string, control: string, props: import("./dom.js").Props, ...content: Child[]) => Child} */
  const field = (label, name, control, props, ...content) =>
    h(
      "div.field",
      null,
      h("label", { for: `filter-${name}` }, label),
      h(control, { id: `filter-${name}`, name, ...props }, content),
    );
  const moment = (/** @type {string} */ name) => ({
    type: "datetime-local",
    step: 1,
    value: localTime(params.get(name)),
  });
  const options = [...new Set(["", type, ...types, "berth-deleted"])]
    .toSorted()
    .map((name) => h("option", { key: name, value: name }, name || "Any"));
  return h(
    "form.filters.sieve",
    { onsubmit, "aria-label": "Filter of events" },
    field("Type", "type", "select", { value: type }, options),
    field("Text in data or cause", "text", "input", { value: params.get("text") ?? "", spellcheck: "false" }),
    field("From", "from", "input", moment("from")),
    field("To", "to", "input", moment("to")),
    h("div.whole", null, h("button.primary", null, "Apply")),
  );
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
  for await (const page of pagesOf(entity, Math.max(top - PAGE_SIZE, 0), top, signal)) events.push(...page);
  return { top, events };
}

/**
 * @param {string} key
 * @param {HistoryEvent} event
 * @param {boolean} isSelected
 * @param {Set<string | undefined>} sent The decisions that are known to have sent a message or made a call.
 */
function entry(key, event, isSelected, sent) {
  const { version, type, data, traceparent } = event;
  const cause = causeOf(key, event);
  const label = `Version ${count(version)}: ${type}`;
  const title = h(
    "a",
    { href: linkHere({ version, at: null }), "aria-label": label, "aria-current": isSelected && "true" },
    h("span.ordinal", null, count(version)),
    " ",
    type,
  );
  const chain =
    (isSelected || event.causation || sent.has(`${key}@${version}`)) &&
    h("a", { href: linkHere({ chain: version }), "aria-label": `Chain of version ${count(version)}` }, "Chain");
  return h(
    "li",
    { key: version, class: isSelected && "selected" },
    h("div.event-head", null, title, time(event.time)),
    isSelected ? listing(difference(data, data).lines, "Data of the event") : preview(data),
    (cause || chain) && h("p.cause", null, cause, cause && chain && " · ", chain),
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
