// The view of the recent decisions and calls of all nodes: their outcomes, log lines, and where their time went. The
// nodes apply the filters, and the page keeps only the latest answer, so an erased entity leaves it too.

import { call, fetchMembers } from "./api.js";
import { namer } from "./cluster-model.js";
import { h, render, submitting } from "./dom.js";
import { duration, plural, some, time } from "./format.js";
import { badge, card, empty, heading, progressOf, table, verbatim } from "./notices.js";
import { poll } from "./poll.js";
import { current, link, queryOf } from "./routes.js";

/**
 * @typedef {Record<`${(typeof PHASES)[number]}Micros`, number>} Times
 * @typedef {object} Decision
 * @property {string} node
 * @property {number} shard
 * @property {number | null} deployment
 * @property {number} timeMicros
 * @property {string} kind
 * @property {string} id
 * @property {string} command
 * @property {string} cause
 * @property {string | null} sender
 * @property {string | null} trace
 * @property {string} outcome
 * @property {string | null} reason
 * @property {{ summary: string, stack: string, message: string | null } | null} failure
 * @property {Times} times
 * @property {{ level: string, text: string }[]} lines
 * @property {Call} [call] Set if the report is about an HTTP call.
 * @typedef {{ endpoint: string, status: number | null, attempts: number }} Call
 * @typedef {{ decisions: Decision[], keepsAll: boolean, unanswered: string[] }} Page
 * @typedef {Record<string, "good" | "warn" | "bad" | "plain">} Tones
 */

const POLL_MS = 1000;
const NAMES_POLL_MS = 10_000;
const PHASES = /** @type {const} */ (["waiting", "loading", "deciding", "committing"]);
const FILTERS = ["kind", "id", "outcome", "trace"];
const COLUMNS = ["Time", "Decision", "Outcome", ">Duration", "Where the time went", "Node", "Trace"];
/** @type {Tones} */
const OUTCOMES = {
  ok: "good",
  replayed: "plain",
  rejected: "warn",
  refused: "warn",
  failed: "bad",
  postponed: "plain",
  parked: "bad",
  unknown: "bad",
};
/** @type {Tones} */
const LEVELS = { warn: "warn", error: "bad" };

/** @type {import("./main.js").View} */
export function activityView({ root, signal }) {
  /** @type {import("./poll.js").Loaded<Page>} */
  let loaded = {};
  let polling = new AbortController();
  let name = namer([]);

  function follow() {
    polling.abort();
    polling = new AbortController();
    const path = `activity?${queryOf(filtersOf(current().params))}`;
    poll(
      AbortSignal.any([signal, polling.signal]),
      POLL_MS,
      (visible) => /** @type {Promise<Page>} */ (call(path, { signal: visible })),
      (result) => {
        loaded = result;
        draw();
      },
    );
    draw();
  }

  function pause() {
    polling.abort();
    draw();
  }

  function draw() {
    const { data } = loaded;
    const isPaused = polling.signal.aborted;
    const kept = "Nodes keep only the decisions and calls that have failed, were slow, or have logged";
    const missing = data?.unanswered ?? [];
    const controls = [
      PHASES.map((phase) => h(`span.phase-key.phase-${phase}`, null, phase)),
      h("button", { type: "button", onclick: isPaused ? follow : pause }, isPaused ? "Resume" : "Pause"),
    ];
    render(
      root,
      heading("Activity", data && !data.keepsAll && h("span.facts", null, kept)),
      missing.length > 0 && h("div.notice.warn", { role: "status" }, `Some nodes are left out. ${some(missing)}.`),
      card("Recent decisions", controls, filterForm(), progressOf(loaded, "the decisions"), data && list(data, name)),
    );
  }

  poll(signal, NAMES_POLL_MS, fetchMembers, ({ data = [] }) => {
    name = namer(data);
    draw();
  });
  follow();
  return follow;
}

/** @param {URLSearchParams | FormData} values */
function filtersOf(values) {
  return Object.fromEntries(FILTERS.map((name) => [name, String(values.get(name) ?? "")]));
}

function filterForm() {
  const filters = filtersOf(current().params);
  const input = (/** @type {string} */ name, /** @type {string} */ label) =>
    h("input.grow", { name, type: "search", "aria-label": label, placeholder: label, value: filters[name] });
  return h(
    "form.filters.row",
    { onsubmit: submitting((values) => location.assign(link(["activity"], filtersOf(values)))) },
    input("kind", "Kind"),
    input("id", "Id"),
    input("trace", "Trace id"),
    h(
      "select",
      { name: "outcome", "aria-label": "Outcome", value: filters.outcome },
      h("option", { value: "" }, "Any outcome"),
      Object.keys(OUTCOMES).map((outcome) => h("option", { value: outcome }, outcome)),
    ),
    h("button", { type: "submit" }, "Filter"),
  );
}

/**
 * @param {Page} page
 * @param {import("./cluster-model.js").Namer} name
 */
function list({ decisions }, name) {
  if (decisions.length === 0) {
    return Object.values(filtersOf(current().params)).some(Boolean)
      ? empty("No recent decision matches the filter", "Kinds and ids must match exactly.")
      : empty("No decisions yet", "Commands, messages and timers appear here, with the lines that they log.");
  }
  // Calls have no bars, because theirs would dwarf those of decisions.
  const longest = Math.max(1, ...decisions.map((decision) => (decision.call ? 0 : totalOf(decision.times))));
  return table("Decisions", COLUMNS, decisions.map((decision) => row(decision, longest, name)).toReversed());
}

/**
 * @param {Decision} decision
 * @param {number} longest The duration that fills a bar.
 * @param {import("./cluster-model.js").Namer} name
 */
function row(decision, longest, name) {
  const { node, shard, timeMicros, kind, id, command, cause, trace, outcome, reason, times } = decision;
  const entity = h("a", { href: link(["entities", kind, id]) }, verbatim(`${kind}/${id}`));
  const sender = decision.sender ? [" from ", verbatim(decision.sender)] : [];
  const origin = cause !== "command" && [" ", badge("plain", cause), ...sender];
  const subject = decision.call
    ? [badge("plain", "call"), " to ", verbatim(decision.call.endpoint)]
    : [verbatim(command), origin];
  return h(
    "tr",
    { key: `${node}@${timeMicros}` },
    h("td.muted", null, time(new Date(timeMicros / 1000).toISOString())),
    h("th.id", { scope: "row" }, h("div.row", null, entity, " ", ...subject), logOf(decision)),
    h("td", null, badge(OUTCOMES[outcome] ?? "plain", outcome), reason && [" ", h("span.name", null, reason)]),
    h("td.number", null, duration(totalOf(times) / 1e6)),
    h("td", null, decision.call ? attemptsOf(decision.call) : bar(times, longest)),
    h("td.muted.name", { title: `Shard ${shard}` }, name(node)),
    h(
      "td",
      null,
      trace && h("a", { href: link(["activity"], { trace }), title: trace }, h("code", null, trace.slice(0, 8))),
    ),
  );
}

/** @param {Call} call */
function attemptsOf({ status, attempts }) {
  return `${status === null ? "no response" : `status ${status}`}, ${plural(attempts, "attempt")}`;
}

/** @param {Decision} decision */
function logOf({ lines, failure, deployment }) {
  const thrown = failure ? [{ level: "error", text: `${failure.message ?? failure.summary}\n${failure.stack}` }] : [];
  const items = [...lines, ...thrown].map(({ level, text }) =>
    h("li", null, badge(LEVELS[level] ?? "plain", level), " ", h("code", null, verbatim(text.trimEnd()))),
  );
  // In production, a report lacks the message of a script's exception.
  if (failure?.message === null && deployment !== null) {
    items.push(h("li", null, h("a", { href: link(["deployment"]) }, "Show the messages of errors")));
  }
  return items.length > 0 && h("ul.logged", null, items);
}

/**
 * @param {Times} times
 * @param {number} longest
 */
function bar(times, longest) {
  const label = PHASES.map((phase) => `${phase} ${duration(times[`${phase}Micros`] / 1e6)}`).join(", ");
  const parts = PHASES.map((phase) =>
    h(`span.phase-${phase}`, { style: { "--share": `${(100 * times[`${phase}Micros`]) / longest}%` } }),
  );
  return h("div.phases", { role: "img", "aria-label": label, title: label }, parts);
}

/** @param {Times} times */
function totalOf(times) {
  return PHASES.reduce((sum, phase) => sum + times[`${phase}Micros`], 0);
}
