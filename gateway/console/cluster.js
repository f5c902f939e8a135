// The cluster view: health, traffic, nodes and shards, and moves and splits as they happen. It polls the gateway.

import { call, gatewayNow } from "./api.js";
import { nodeMap, shardTable } from "./cluster-map.js";
import {
  changes,
  describeMove,
  describeProgress,
  describeShift,
  isRestoring,
  namer,
  silentOf,
  timesMean,
} from "./cluster-model.js";
import { announce, h, render } from "./dom.js";
import { count, duration, plural, rate, some, time } from "./format.js";
import { nodeControls } from "./local-nodes.js";
import { badge, card, heading, progressOf, sentence, stat } from "./notices.js";
import { poll } from "./poll.js";
import { READINGS_MAX, WINDOW_SECONDS, recent, record, series } from "./rates.js";
import { link, runbookLink } from "./routes.js";

/**
 * @import { Change, Finding, Namer, Overview } from "./cluster-model.js"
 * @import { Child } from "./dom.js"
 * @import { Sort, Traffic } from "./rates.js"
 * @typedef {Change & { key: number, at: string }} Entry
 */

const POLL_MS = 1000;
const ENTRIES_MAX = 50;
const LINES_MAX = 8;
const TONES = /** @type {const} */ ({ critical: "bad", warning: "warn", info: "plain" });
/**
 * The views that say more about a finding.
 * @type {Record<string, string>}
 */
const VIEWS = {
  "requests-fail": "failures",
  "messages-parked": "messages",
  "calls-fail": "messages",
  "disk-full": "capacity",
  "cannot-run-kinds": "deployment",
};

/** These outlive the view, so that charts and activity are still there after a visit to another one. */
const seen = { readings: /** @type {Traffic[]} */ ([]), entries: /** @type {Entry[]} */ ([]), entryCount: 0 };

/** @type {import("./main.js").View} */
export function clusterView({ root, signal, access }) {
  /** @type {import("./poll.js").Loaded<Overview>} */
  let loaded = {};
  const draw = () => render(root, page(loaded, controlsFor(loaded.data?.localNodes)));
  const controlsFor = nodeControls(draw, access.nodes.allowed);

  /** @type {(signal: AbortSignal) => Promise<Overview>} */
  const overview = (signal) => call("overview", { signal });
  poll(signal, POLL_MS, overview, (next) => {
    if (next.data && !next.error) remember(loaded.data, next.data);
    loaded = next;
    draw();
  });
  draw();
  return draw;
}

/**
 * @param {Overview | undefined} before
 * @param {Overview} after
 */
function remember(before, after) {
  seen.readings = record(seen.readings, after.traffic);
  const found = before ? changes(before, after) : [];
  const at = new Date(gatewayNow()).toISOString();
  const entries = found.map((finding) => ({ ...finding, key: seen.entryCount++, at }));
  seen.entries = [...entries, ...seen.entries].slice(0, ENTRIES_MAX);
  const urgent = found.filter(({ tone }) => tone !== "plain");
  if (urgent.length)
    announce(
      urgent
        .slice(0, 3)
        .map(({ text }) => text)
        .join(". "),
    );
}

/**
 * @param {import("./poll.js").Loaded<Overview>} loaded
 * @param {import("./local-nodes.js").Controls} controls
 * @returns {Child}
 */
function page(loaded, controls) {
  const { data: overview, error } = loaded;
  if (!overview) return [heading("Cluster"), progressOf(loaded, "the cluster")];
  const { cluster } = overview;
  const name = namer(cluster.members);
  const urgent = cluster.findings.filter(({ severity }) => severity !== "info");
  const notes = cluster.findings.filter(({ severity }) => severity === "info");
  const calm = isRestoring(cluster) ? badge("warn", "Restoring") : badge("good", "Healthy");
  const health = urgent[0] ? badge(TONES[urgent[0].severity], "Needs attention") : calm;
  const facts = [
    cluster.cluster?.slice(0, 8),
    cluster.version && `cluster version ${cluster.version.committed}`,
    cluster.version?.waitsFor.length && `the next version waits for ${some(cluster.version.waitsFor)}`,
    `plan ${cluster.planEpoch}`,
  ];
  return [
    heading(
      "Cluster",
      error ? badge("plain", "Out of date") : health,
      h("span.facts", null, facts.filter(Boolean).join(" · ")),
    ),
    progressOf(loaded, "the cluster"),
    h("dl.stats", null, sizes(overview), traffic("commands", "Commands"), traffic("reads", "Reads")),
    h(
      "div.columns",
      null,
      h("div.stack", null, nodeMap(overview, name, controls), shardTable(overview, name)),
      h(
        "div.stack",
        { class: urgent.length > 0 && "urgent" },
        urgent.length > 0 && findingsCard("Needs attention", urgent, name),
        progressCard(overview, name),
        movesCard(overview, name),
        loadCard(overview, name),
        notes.length > 0 && findingsCard("Notes", notes, name),
        activityCard(),
      ),
    ),
  ];
}

/** @param {Overview} overview */
function sizes({ cluster: { members }, shards }) {
  /** @type {(label: string, good: number, all: number, state: string) => Child} */
  const share = (label, good, all, state) =>
    stat(
      label,
      [h("span", { class: good < all && "error" }, count(good)), h("small", null, ` of ${count(all)}`)],
      state,
    );
  return [
    share("Nodes", members.filter(({ answered }) => answered).length, members.length, "answering"),
    share("Shards", shards.filter(({ owner }) => owner).length, shards.length, "with an owner"),
  ];
}

/**
 * @param {Sort} sort
 * @param {string} label
 */
function traffic(sort, label) {
  const points = series(seen.readings, sort);
  const now = points.at(-1);
  const { median = null, p99 = null } = recent(seen.readings, sort) ?? {};
  const latency = median === null ? "–" : [duration(median), h("small", null, " median")];
  const tail = p99 === null ? `none in the last ${WINDOW_SECONDS} s` : `p99 ${duration(p99)}`;
  return [
    stat(
      label,
      now ? [rate(now.perSecond), h("small", null, " /s")] : "–",
      "at this gateway",
      sparkline(points.map((point) => point.perSecond)),
    ),
    stat(`${label.slice(0, -1)} latency`, latency, tail, sparkline(points.map((point) => point.median ?? 0))),
  ];
}

/** @param {number[]} values */
function sparkline(values) {
  const top = Math.max(...values) || 1;
  const width = Math.min(Math.max(values.length - 1, 10), READINGS_MAX);
  const first = width - values.length + 1;
  const points = values.map((value, index) => `${first + index},${(19 - (value / top) * 17).toFixed(1)}`).join(" ");
  return h(
    "svg.sparkline",
    { viewBox: `0 0 ${width} 20`, preserveAspectRatio: "none", "aria-hidden": "true" },
    values.length > 1 && [h("polygon", { points: `${first},20 ${points} ${width},20` }), h("polyline", { points })],
  );
}

/**
 * @param {string} title
 * @param {Finding[]} findings
 * @param {Namer} name
 */
function findingsCard(title, findings, name) {
  const lines = [...Map.groupBy(findings, ({ code }) => code)].map(([code, alike]) => {
    const { severity, runbook } = /** @type {Finding} */ (alike[0]);
    const view = VIEWS[code];
    const texts = alike.map(({ node, text }) => {
      const whole = node ? `${name(node)}: ${text}` : sentence(text);
      return h("p", null, view ? h("a", { href: link([view]) }, whole) : whole);
    });
    const head = h("p", null, badge(TONES[severity], severity), " ", h("code", null, code));
    const advice = h(
      "a",
      { href: runbookLink(runbook), "aria-label": `Open the runbook for ${code}` },
      "Open the runbook",
    );
    return h("li", { key: code }, h("div", null, head, texts, h("p", null, advice)));
  });
  return card(title, null, h("ul.lines.findings", { tabindex: 0, "aria-label": `${title}: findings` }, lines));
}

/**
 * @param {Overview} overview
 * @param {Namer} name
 */
function movesCard({ cluster: { members, splits }, shards }, name) {
  const silent = silentOf(members);
  const moving = shards
    .filter((shard) => describeMove(shard, silent, name))
    .toSorted((a, b) => Number(!a.move) - Number(!b.move));
  const moves = moving.slice(0, LINES_MAX).map((shard) => {
    const { move } = shard;
    const title = h("a", { href: link(["cluster"], { shard: shard.shard }) }, `Shard ${shard.shard}`);
    return h(
      "li",
      { key: shard.shard },
      title,
      h("span", { class: !move && "muted" }, describeMove(shard, silent, name)),
    );
  });
  const split = splits &&
    splits.shards < splits.planned && [
      h("strong", null, "Splitting"),
      h("span", null, `${count(splits.shards)} of ${plural(splits.planned, "shard")}`),
      h("progress", { max: splits.planned, value: splits.shards, "aria-label": "Shards that exist" }),
    ];
  const delays = (splits?.waiting ?? [])
    .slice(0, LINES_MAX)
    .map(({ shard, reason }) => `Shard ${shard} cannot split yet: ${reason}`);
  const notes = [
    splits?.policy,
    ...delays,
    moving.length > LINES_MAX && `${count(moving.length - LINES_MAX)} more shards have to move.`,
  ];
  if (!split && !moving.length && !splits?.policy) notes.push("None in progress.");
  const lines = [
    split && h("li", null, split),
    moves,
    notes.map((note) => note && h("li.muted", null, sentence(note))),
  ];
  return card(
    "Moves and splits",
    moving.length > 0 && plural(moving.length, "shard"),
    h("ul.lines.moves", null, lines),
  );
}

/**
 * Shown only while a node has long work.
 * @param {Overview} overview
 * @param {Namer} name
 */
function progressCard({ cluster: { progress = [] } }, name) {
  if (!progress.length) return null;
  const lines = progress.slice(0, LINES_MAX).map((each) => {
    const { work, title, node, shard, target, done, total, stalledSeconds } = each;
    const subject = target ? `${title} to ${name(target)}` : title;
    return h(
      "li",
      { key: `${work} ${node} ${shard} ${target}`, class: stalledSeconds !== null && "stalled" },
      h("strong", null, node && name(node)),
      h("span", null, subject),
      total !== null && h("progress", { max: total || 1, value: done, "aria-label": subject }),
      h("span.figures", null, describeProgress(each)),
    );
  });
  const more = progress.length > LINES_MAX && h("li.muted", null, `And ${count(progress.length - LINES_MAX)} more.`);
  return card("Progress", null, h("ul.lines.moves.work", null, lines, more));
}

/**
 * Shown only while a node is hot or a shard is shifted.
 * @param {Overview} overview
 * @param {Namer} name
 */
function loadCard({ cluster: { balance } }, name) {
  const hot = balance?.nodes.filter((node) => node.hot) ?? [];
  if (!balance || (!hot.length && !balance.shifts.length && !balance.paused)) return null;
  const warnings = hot.map(({ id, percentOfMean }) =>
    h(
      "li",
      { key: id },
      h("span.dot.warn"),
      h("span", null, `${name(id)} has ${timesMean(percentOfMean)} load, and no shard can leave it now.`),
    ),
  );
  const latest = balance.shifts.toSorted((a, b) => (b.since ?? "").localeCompare(a.since ?? "")).slice(0, LINES_MAX);
  const shifts = latest.map((shift) =>
    h(
      "li",
      { key: shift.shard },
      h("a", { href: link(["cluster"], { shard: shift.shard }) }, `Shard ${shift.shard}`),
      h("span", null, `${describeShift(shift, name)}.`),
      shift.since && time(shift.since),
    ),
  );
  const paused = balance.paused && h("li.muted", null, `No shard shifts while ${balance.paused}.`);
  const shifted = balance.shifts.length > 0 && `${plural(balance.shifts.length, "shard")} shifted`;
  return card("Load", shifted, h("ul.lines.shifts", null, warnings, shifts, paused));
}

function activityCard() {
  const lines = seen.entries.map(({ key, tone, text, at }) =>
    h("li", { key }, h("span.dot", { class: tone }), h("span", null, text), time(at)),
  );
  const none = h("li.muted", null, "Failovers, moves and splits appear here while this view is open.");
  return card(
    "Activity",
    null,
    h("ul.lines.activity", { tabindex: lines.length > 0 && 0, "aria-label": "Changes" }, lines.length ? lines : none),
  );
}
