// The card with an entity's state: a slider through its versions, the state at a time, and what has changed between two of them.

import { gatewayNow } from "./api.js";
import { RefusedError } from "./client/index.js";
import { difference, fold } from "./diff.js";
import { h, submitting, withValue } from "./dom.js";
import { count, localTime, plural, time, utcTime } from "./format.js";
import { present } from "./history.js";
import { download, listing } from "./json.js";
import { card, empty, explain, failure, loading, step } from "./notices.js";
import { attempt, coalesce } from "./poll.js";
import { current, linkHere, numberParam } from "./routes.js";

/**
 * @import { HistoryEvent, Update } from "./client/index.js"
 * @import { Child } from "./dom.js"
 * @import { Subject } from "./entity.js"
 * @typedef {{ version: number, state?: unknown, isRemoved?: boolean }} Past Without `state`, the entity did not exist.
 * @typedef {{ after: Past, before: Past, event?: HistoryEvent, difference: import("./diff.js").Difference }} Comparison
 */

/** A busy entity, or a slider that is dragged, causes at most one round of reads in this time. */
const PAUSE_MS = 120;
/** A longer state shows only its changes at first, because they might be out of sight otherwise. */
const UNFOLDED_LINES_MAX = 20;

/**
 * @param {Subject} subject
 * @returns {import("./entity.js").Card}
 */
export function stateCard(subject) {
  /** @type {import("./poll.js").Loaded<Comparison>} */
  let loaded = {};
  let loadedAt = subject.head;
  /** The slider's position until it is in the URL. Browsers limit how often a page may change that. */
  let dragged = /** @type {number | null} */ (null);

  const moment = momentForm(subject);

  const load = coalesce(subject.signal, PAUSE_MS, async () => {
    await moment.load();
    const { head } = subject;
    if (dragged !== null) {
      history.replaceState(null, "", linkHere({ version: dragged === head?.version ? null : dragged, at: null }));
      dragged = null;
      subject.refresh();
    }
    const version = numberParam("version") ?? head?.version ?? 0;
    if (!head || version < 1 || version > head.version) return;
    const base = Math.min(numberParam("compare") ?? version - 1, head.version);
    // A past state changes only through an erasure or a recovery, which also change the newest version.
    if (loaded.data?.after.version === version && loaded.data.before.version === base && loadedAt === head) return;
    loaded = await attempt(compare(subject, head, version, base));
    loadedAt = head;
    subject.draw();
  });

  /** @param {string} value */
  function slide(value) {
    dragged = Number(value);
    void load();
    subject.draw();
  }

  function view() {
    const newest = subject.head?.version ?? 0;
    if (newest === 0)
      return card(
        "State",
        null,
        empty("No state yet", "The entity begins with the first command that writes an event."),
      );
    const pinned = dragged ?? numberParam("version");
    const version = pinned ?? newest;
    const state = loaded.data?.after.state;
    const name = `${subject.entity.kind}-${subject.entity.id}-${loaded.data?.after.version}.json`;
    const save =
      state !== undefined && h("button.quiet", { type: "button", onclick: () => download(name, state) }, "Download");
    let content = loaded.error
      ? failure(loaded.error, load)
      : loaded.data
        ? comparison(loaded.data)
        : loading("the state");
    if (version < 1 || version > newest)
      content = empty(`There is no version ${version}`, `Versions run from 1 to ${count(newest)}.`);
    return card("State", save, controls(pinned, newest, slide, moment.view()), content);
  }

  return { load, view };
}

/**
 * The form for the state at a time. It turns the URL's `at` into the version that the entity had at the end of that second.
 * @param {Subject} subject
 * @returns {import("./entity.js").Card}
 */
function momentForm(subject) {
  /** @type {{ at: string, fault: string } | null} */
  let failed = null;

  async function load() {
    const at = current().params.get("at");
    if (!at || numberParam("version") !== null || failed?.at === at) return;
    const { data: version, error } = await attempt(versionAt(subject, at));
    if (subject.signal.aborted || at !== current().params.get("at")) return;
    failed = version ? null : { at, fault: error ? explain(error) : "The entity did not exist at that time" };
    if (version) history.replaceState(null, "", linkHere({ version }));
    subject.refresh();
  }

  function view() {
    const at = current().params.get("at");
    const onsubmit = submitting((values) => {
      failed = null;
      location.hash = linkHere({ at: utcTime(String(values.get("at"))), version: null, compare: null });
      subject.refresh();
    });
    const input = h("input", { type: "datetime-local", name: "at", step: 1, required: true, value: localTime(at) });
    return h(
      "form.row",
      { onsubmit },
      h("label", null, "At the time", input),
      h("button", null, "Show"),
      failed?.at === at && h("p.error.whole", { role: "alert" }, `${failed.fault}. This is the newest state.`),
    );
  }

  return { load, view };
}

/**
 * @param {Subject} subject
 * @param {string} at
 */
async function versionAt({ entity, signal }, at) {
  const start = Date.parse(at);
  if (Number.isNaN(start)) throw new Error("the link's time is not like 2030-01-31T12:00:00Z");
  if (start > gatewayNow() + 1000) throw new Error("that time is in the future");
  const end = at.includes(".") ? at : new Date(start + 999).toISOString().replace("Z", "999Z");
  // The API gives past states only for times that are over a second ago.
  await new Promise((resolve) => setTimeout(resolve, Math.max(start + 2100 - gatewayNow(), 0)));
  return (await entity.get({ at: end, signal }))?.version;
}

/**
 * @param {Subject} subject
 * @param {Update} head
 * @param {number} version
 * @param {number} base
 * @returns {Promise<Comparison>}
 */
async function compare({ entity, signal }, head, version, base) {
  /** @type {(at: number) => Promise<Past>} */
  const stateAt = async (at) => {
    if (at === 0) return { version: at };
    if (at === head.version) return { version: at, state: head.state };
    try {
      return (await entity.get({ version: at, signal })) ?? { version: at };
    } catch (error) {
      if (error instanceof RefusedError && error.code === "not-found") return { version: at, isRemoved: true };
      throw error;
    }
  };
  const page = entity.history({ after: present(version - 1), limit: 1, upcast: false, signal });
  const [after, before, { events }] = await Promise.all([stateAt(version), stateAt(base), page]);
  const event = events.find((each) => each.version === version);
  return { after, before, event, difference: difference(before.isRemoved ? after.state : before.state, after.state) };
}

/**
 * @param {number | null} pinned Null while the card follows the newest version.
 * @param {number} newest
 * @param {(value: string) => void} slide
 * @param {Child} moment
 */
function controls(pinned, newest, slide, moment) {
  const version = Math.min(pinned ?? newest, newest);
  /** @type {(label: string, name: string, value: number | null, min: number, implied: number) => Child} */
  const field = (label, name, value, min, implied) => {
    const onchange = withValue((text) =>
      location.replace(linkHere({ [name]: text, ...(name === "version" && { at: null }) })),
    );
    // The implied value is a placeholder, so that a live update never overwrites what is being typed.
    return h(
      "label",
      null,
      label,
      h("input.version", { type: "number", min, max: newest, value: value ?? "", placeholder: implied, onchange }),
    );
  };
  const valueText = `Version ${count(version)} of ${count(newest)}`;
  return h(
    "div.travel",
    null,
    h("input", {
      type: "range",
      min: 1,
      max: newest,
      value: version,
      "aria-label": "Past states",
      "aria-valuetext": valueText,
      oninput: withValue(slide),
    }),
    h(
      "div.row",
      null,
      field("Version", "version", pinned, 1, newest),
      field("compared with", "compare", numberParam("compare"), 0, Math.max(version - 1, 0)),
      h("span.grow", null),
      step("Follow live", pinned !== null && linkHere({ version: null, compare: null, at: null })),
    ),
    moment,
  );
}

/**
 * @param {Comparison} comparison
 * @returns {Child}
 */
function comparison({ after, before, event, difference: { lines, changes } }) {
  if (after.isRemoved) {
    return empty(
      `Version ${count(after.version)} is no longer kept`,
      "The kind's retention or an erasure has removed it. Choose a later one.",
    );
  }
  let summary = `${changes ? plural(changes, "change") : "No change"} since version ${count(before.version)}`;
  if (before.state === undefined)
    summary = before.isRemoved ? `Version ${count(before.version)} is no longer kept` : "Created";
  if (before.state === undefined && event?.causation === "undeleted") summary = "Undeleted";
  if (after.state === undefined) summary = "Deleted";
  const isWhole = current().params.has("whole");
  const isFoldable = changes > 0 && before.state !== undefined && lines.length > UNFOLDED_LINES_MAX;
  const toggle = isFoldable && [
    " · ",
    h("a", { href: linkHere({ whole: isWhole ? null : 1 }) }, isWhole ? "Show only changes" : "Show everything"),
  ];
  const cause = event && [" after ", h("strong", null, event.type), " at ", time(event.time)];
  return [
    h(
      "p.caption",
      null,
      h("span", null, `Version ${count(after.version)}`, cause),
      h("span.muted", null, summary, toggle),
    ),
    lines.length > 0 &&
      listing(isFoldable && !isWhole ? fold(lines) : lines, `State at version ${count(after.version)}`),
  ];
}
