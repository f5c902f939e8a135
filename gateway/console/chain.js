// The card that shows a chain as one timeline: a command or timer, and the messages, answers and calls that followed from it
// across entities, with those that are still pending.

import { causeOf, originOf } from "./causes.js";
import { STEPS_MAX, findChain, micros } from "./chain-search.js";
import { h } from "./dom.js";
import { count, duration, plural, time } from "./format.js";
import { preview } from "./json.js";
import { badge, card, empty, failure, loading, verbatim } from "./notices.js";
import { describePending, fetchPending } from "./pending.js";
import { attempt, coalesce } from "./poll.js";
import { entityLink, linkHere, numberParam, senderOf } from "./routes.js";

/**
 * @import { Chain, Gap, Step } from "./chain-search.js"
 * @import { Child } from "./dom.js"
 * @import { Pending } from "./pending.js"
 * @typedef {Chain & { pending: Pending[] }} Found
 */

/** Each entity costs a request to every node, so only the first ones are asked for pending messages. */
const ASKED_MAX = 6;
const EVENTS_SHOWN_MAX = 5;
/** @type {Record<Gap, string>} */
const GAPS = {
  beginning: "The chain begins earlier, but those events are too far back, no longer kept, or not for your credential.",
  size: `Only ${STEPS_MAX} steps are shown.`,
  history: "A history is too long to search, or your credential may not read it, so steps may be missing.",
  feed: "The later events of the feed are too many or too large to search, so receivers that sent no answer may be missing.",
  "some-kinds": "Receivers that sent no answer are missing if their kind is not in feed.kinds.",
  "no-feed": "Receivers that sent no answer are missing, because the feed is off or not for your credential.",
};

/**
 * @param {import("./entity.js").Subject} subject
 * @param {import("./api.js").Access} access
 * @returns {import("./entity.js").Card}
 */
export function chainCard({ entity, signal, draw }, access) {
  const key = `${entity.kind}/${entity.id}`;
  /** @type {import("./poll.js").Loaded<Found | null>} */
  let loaded = {};
  let loadedFor = /** @type {number | null} */ (null);

  const search = coalesce(signal, 0, async () => {
    const version = numberParam("chain");
    if (version === null) return;
    const result = await attempt(find(key, version, signal));
    if (version === numberParam("chain")) loaded = result;
    draw();
  });

  function load() {
    if (numberParam("chain") === loadedFor) return;
    [loaded, loadedFor] = [{}, numberParam("chain")];
    void search();
  }

  function view() {
    const { data, error } = loaded;
    const actions = [
      data && summary(data),
      h("button.quiet", { type: "button", onclick: search }, "Refresh"),
      h("a.button", { href: linkHere({ chain: null }) }, "Close"),
    ];
    let content = /** @type {Child} */ (error ? failure(error, search) : loading("the chain"));
    if (data) content = chainOf(data, key, loadedFor);
    if (data === null) content = empty(`There is no event with version ${loadedFor}`, "It may be no longer kept.");
    const lacksCauses = access.principal !== null && data?.steps.every(({ last }) => !last.principal);
    const hint = "No event here names its cause. Unless a timer wrote it, the API credential lacks the role audit.";
    return card("Chain", actions, lacksCauses && h("div.notice.warn", null, hint), content);
  }

  return { load, view };
}

/**
 * @param {string} key
 * @param {number} version
 * @param {AbortSignal} signal
 * @returns {Promise<Found | null>}
 */
async function find(key, version, signal) {
  const chain = await findChain(key, version, signal);
  if (!chain) return null;
  const keys = [...new Set(chain.steps.map((step) => step.key))].slice(0, ASKED_MAX);
  const agendas = await Promise.all(keys.map((each) => attempt(fetchPending(each, signal))));
  const decisions = new Set(chain.steps.map((step) => `${step.key}@${step.version}`));
  // A message's row outlives its delivery for a moment.
  const seen = new Set(chain.steps.map((step) => `${step.last.causation} ${step.key}`));
  const pending = agendas
    .flatMap(({ data }) => data?.pending ?? [])
    .filter(({ message, to }) => {
      const [sender, name] = [senderOf(message), `${message} ${to}`];
      return decisions.has(`${sender?.key}@${sender?.version}`) && !seen.has(name) && seen.add(name);
    });
  return { ...chain, pending };
}

/** @param {Found} found */
function summary({ steps }) {
  const entities = new Set(steps.map(({ key }) => key)).size;
  return h("span", null, `${plural(steps.length, "step")} in ${plural(entities, "entity", "entities")}`);
}

/**
 * @param {Found} found
 * @param {string} key
 * @param {number | null} version
 */
function chainOf({ steps, pending, gaps }, key, version) {
  const isSelected = (/** @type {Step} */ step) =>
    step.key === key && step.events.some((event) => event.version === version);
  const waiting = pending.map((each) => {
    const { tone, label, text, note } = describePending(each, null);
    return h(
      "li.waiting",
      { key: `${each.message} ${each.to}` },
      h("span.when", null, badge(tone, label)),
      h("div.what", null, h("p", null, text), h("p.cause", null, note)),
    );
  });
  const rows = steps.map((step, index) => row(step, index, steps, isSelected(step)));
  return [
    h("ol.chain", null, rows, waiting),
    gaps.size > 0 && h("div.card-foot", null, h("p.hint", null, [...gaps].map((gap) => GAPS[gap]).join(" "))),
  ];
}

/**
 * @param {Step} step
 * @param {number} index
 * @param {Step[]} steps
 * @param {boolean} isSelected
 */
function row(step, index, steps, isSelected) {
  const { key, version, last, events } = step;
  const elapsed = (micros(last.time) - micros(steps[0].last.time)) / 1e6;
  const lines = events
    .slice(0, EVENTS_SHOWN_MAX)
    .map(({ type, data }) => h("p", null, h("strong", null, type), " ", preview(data)));
  const more = events.length - lines.length;
  return h(
    "li",
    { key: `${key}@${version}`, class: isSelected && "selected", "aria-current": isSelected && "true" },
    h("span.when", { title: last.time }, index === 0 ? time(last.time) : `+${duration(elapsed)}`),
    h("span.mark", null, index + 1),
    h(
      "div.what",
      null,
      h("p.who", null, h("a", { href: entityLink(key, { version }) }, verbatim(key), ` at version ${count(version)}`)),
      lines,
      more > 0 && h("p.muted", null, `and ${plural(more, "more event")}`),
      h("p.cause", null, because(step, steps)),
    ),
  );
}

/**
 * Names the cause of a step, with the number of the step that it comes from.
 * @param {Step} step
 * @param {Step[]} steps
 * @returns {Child}
 */
function because({ key, last }, steps) {
  const origin = originOf(key, last);
  if (last.causation === "undeleted" || last.causation === "expired") return causeOf(key, last);
  if (!origin) return last.principal ? ["Command by ", verbatim(last.principal)] : "Command of a client, or a timer";
  const sent = steps.findIndex((step) => step.key === origin.key && String(step.version) === origin.version);
  const place = sent < 0 ? `version ${origin.version}` : `step ${sent + 1}`;
  if (origin.sort === "message") return ["Message from ", verbatim(origin.from), ` in ${place}`];
  if (origin.sort === "own") return `Result of the call, or message to itself, of ${place}`;
  return [
    "Answer from ",
    h("a", { href: entityLink(origin.from) }, verbatim(origin.from)),
    ` to the message of ${place}`,
  ];
}
