// Draws where the shards are: as a picture of the nodes by region and zone, and as a table with the same facts for the
// keyboard.

import {
  describeFailure,
  describeMove,
  describeShift,
  isRestoring,
  keyOf,
  silentOf,
  timesMean,
} from "./cluster-model.js";
import { h } from "./dom.js";
import { bytes, count, plural, rate, time } from "./format.js";
import { badge, card, empty, paged, table } from "./notices.js";
import { current, link, numberParam } from "./routes.js";

/**
 * @import { Member, Namer, NodeLoad, Overview, Shard, Shift } from "./cluster-model.js"
 * @import { Child } from "./dom.js"
 * @import { Controls } from "./local-nodes.js"
 * @typedef {{ shard: number, role: "owner" | "follower" | "incoming", isMoving: boolean, isOwnerless: boolean }} Replica
 */

/** Limits the tiles of the whole picture. A node with more than its share shows the most important ones. */
const TILES_MAX = 4000;
/** With more nodes, each is drawn smaller and its tiles have no numbers. */
const ROOMY_NODES_MAX = 24;
const ROWS_PER_PAGE = 24;

/**
 * @param {Overview} overview
 * @param {Namer} name
 * @param {Controls} controls
 */
export function nodeMap({ cluster: { members, regions, balance }, shards }, name, controls) {
  const held = replicasByNode(shards);
  const order = new Intl.Collator("en", { numeric: true }).compare;
  const sorted = members.toSorted(
    (a, b) =>
      order(a.region ?? "", b.region ?? "") ||
      order(a.zone ?? "", b.zone ?? "") ||
      order(a.machine ?? "", b.machine ?? "") ||
      order(a.pod ?? "", b.pod ?? "") ||
      order(a.address, b.address),
  );
  const view = {
    name,
    controls,
    node: current().params.get("node"),
    shard: numberParam("shard"),
    tiles: Math.min(128, Math.ceil(TILES_MAX / members.length)),
    loads: new Map(balance?.nodes.map((load) => [load.id, load])),
  };
  const draw = (/** @type {Member} */ member) => nodeCard(member, held.get(keyOf(member)) ?? [], view);
  const sections = regions ? regionSections(sorted, regions.preferred, draw) : zoneSections(sorted, "h3", draw);
  const legend = ["owner", "follower", "incoming"].map((role) =>
    h("span.legend", null, h("span.tile", { class: role }), role),
  );
  const zones = h("div.zones", { key: "zones", class: members.length > ROOMY_NODES_MAX && "dense" }, sections);
  return card("Nodes", [legend, controls.add], controls.refusal, zones);
}

/**
 * @param {Member[]} members
 * @param {string[]} preferred
 * @param {(member: Member) => Child} draw
 */
function regionSections(members, preferred, draw) {
  return [...Map.groupBy(members, ({ region }) => region)].map(([region, nodes]) => {
    const rank = region === undefined ? -1 : preferred.indexOf(region);
    return h(
      "div.region",
      { key: region ?? "", role: "group", "aria-label": region ? `Region ${region}` : "Nodes without a region" },
      h(
        "h3",
        null,
        region ?? "No region",
        h("span.muted", null, plural(nodes.length, "node")),
        rank >= 0 && badge("plain", rank === 0 ? "preferred" : `preference ${rank + 1}`),
      ),
      zoneSections(nodes, "h4", draw),
    );
  });
}

/**
 * @param {Member[]} members
 * @param {"h3" | "h4"} heading
 * @param {(member: Member) => Child} draw
 */
function zoneSections(members, heading, draw) {
  const zones = Map.groupBy(members, ({ zone }) => zone);
  return [...zones].map(([zone, nodes]) =>
    h(
      "div.zone",
      { key: zone ?? "", role: "group", "aria-label": zone ?? "Nodes without a zone" },
      (zone !== null || zones.size > 1) &&
        h(heading, null, zone ?? "No zone", h("span.muted", null, plural(nodes.length, "node"))),
      h("ul.nodes", null, nodes.map(draw)),
    ),
  );
}

/**
 * @param {Overview} overview
 * @param {Namer} name
 */
export function shardTable({ cluster, shards }, name) {
  const silent = silentOf(cluster.members);
  const [node, number] = [current().params.get("node"), numberParam("shard")];
  const selected = shards.filter(
    ({ shard, replicas, learners }) =>
      (number === null || shard === number) && (!node || [...replicas, ...learners].includes(node)),
  );
  const shifts = new Map(cluster.balance?.shifts.map((shift) => [shift.shard, shift]));
  const { shown, pager } = paged(selected, ROWS_PER_PAGE);
  const rows = shown.map((shard) =>
    h(
      "tr",
      { key: shard.shard },
      h(
        "th",
        { scope: "row" },
        h("a", { href: link(["cluster"], { shard: shard.shard }), "aria-label": `Shard ${shard.shard}` }, shard.shard),
      ),
      h("td", null, shard.owner ? h("span.name", null, name(shard.owner)) : h("span.error", null, "No owner")),
      h(
        "td.muted",
        null,
        shard.replicas
          .filter((each) => each !== shard.owner)
          .map((each, index) => [index > 0 && ", ", h(silent.has(each) ? "s.name" : "span.name", null, name(each))]),
      ),
      h("td", null, statusOf(shard, shifts.get(shard.shard), silent, name, isRestoring(cluster))),
      h("td.number", null, shard.term),
      h("td.number", null, shard.appliedIndex !== null && count(shard.appliedIndex)),
    ),
  );
  const filter = (node || number !== null) && [
    node ? `On ${name(node)}` : `Shard ${number}`,
    h("a", { href: link(["cluster"]) }, "Show all"),
  ];
  const columns = ["Shard", "Owner", "Followers", "Status", ">Term", ">Applied"];
  return card("Shards", filter, rows.length ? table("Shards", columns, rows) : empty("No shards to show"), pager);
}

/**
 * @param {Shard} shard
 * @param {Shift | undefined} shift
 * @param {Set<string>} silent
 * @param {Namer} name
 * @param {boolean} restoring
 */
function statusOf(shard, shift, silent, name, restoring) {
  const [failure, move] = [describeFailure(shard, silent, name, restoring), describeMove(shard, silent, name)];
  if (!failure && shift) return [move ?? "Shifted", h("p.cause", null, describeShift(shift, name))];
  if (!failure) return move ?? h("span.muted", null, "In place");
  return [badge(failure.tone, failure.label), h("p.cause", null, failure.text), move && h("p.cause", null, move)];
}

/** @param {Shard[]} shards */
function replicasByNode(shards) {
  /** @type {Map<string, Replica[]>} */
  const held = new Map();
  for (const { shard, owner, replicas, learners, planned, move } of shards) {
    for (const node of new Set([...replicas, ...learners, ...(planned?.replicas ?? [])])) {
      const role = node === owner ? "owner" : replicas.includes(node) ? "follower" : "incoming";
      if (!held.has(node)) held.set(node, []);
      held.get(node)?.push({ shard, role, isMoving: move?.target === node, isOwnerless: !owner });
    }
  }
  return held;
}

/**
 * @param {Member} member
 * @param {Replica[]} replicas
 * @param {{ name: Namer, controls: Controls, node: string | null, shard: number | null, tiles: number, loads: Map<string, NodeLoad> }} view
 */
function nodeCard(member, replicas, view) {
  const key = keyOf(member);
  const isSelected = view.node === key;
  const load = member.answered ? view.loads.get(key) : undefined;
  /** @type {(replica: Replica) => number} */
  const rank = ({ shard, role, isMoving, isOwnerless }) =>
    shard === view.shard || isMoving || isOwnerless ? 0 : role === "owner" ? 1 : 2;
  const kept = new Set(replicas.toSorted((a, b) => rank(a) - rank(b)).slice(0, view.tiles));
  const tiles = replicas.filter((replica) => kept.has(replica)).map((replica) => tile(replica, view.shard));
  const owned = replicas.filter(({ role }) => role === "owner").length;
  const followed = replicas.filter(({ role }) => role === "follower").length;
  const title = [member.address, member.machine, member.id, member.version].filter(Boolean).join("\n");
  const href = link(["cluster"], { node: isSelected ? null : key });
  return h(
    "li.node",
    { key, class: `${member.answered ? "" : "down"} ${isSelected ? "selected" : ""}`.trim() },
    h(
      "div.node-head",
      null,
      h("a", { href, title, "aria-current": isSelected && "true" }, view.name(key)),
      load?.hot ? badge("warn", "hot") : stateBadge(member, view.controls.stateOf(member.address)),
    ),
    // Thousands of tab stops would help nobody. The table of shards has the same links.
    h(
      "div.tiles",
      { "aria-hidden": "true" },
      tiles,
      kept.size < replicas.length && h("span.muted", null, `+${count(replicas.length - kept.size)}`),
    ),
    h(
      "p.node-facts",
      null,
      h(
        "span",
        null,
        member.answered
          ? `Owns ${count(owned)}, follows ${count(followed)}`
          : `Has ${plural(followed, "replica")} out of reach`,
      ),
      member.machine && member.machine !== view.name(key) && h("span.machine", null, `On ${member.machine}`),
      h("span.load", null, loadOf(member)),
      member.answered && member.load && h("span.load", null, `Entity cache: ${bytes(member.load.residentBytes)}`),
      load && loadMeter(load),
    ),
    view.controls.buttonsOf(member.address),
  );
}

/**
 * @param {Replica} replica
 * @param {number | null} selected
 */
function tile({ shard, role, isMoving, isOwnerless }, selected) {
  const marks = [role, isMoving && "moving", isOwnerless && "ownerless", shard === selected && "selected"];
  const href = shard === selected ? "#/cluster" : `#/cluster?shard=${shard}`;
  return h(
    "a.tile",
    { key: shard, class: marks.filter(Boolean).join(" "), href, tabindex: -1, title: `Shard ${shard}: ${role}` },
    shard,
  );
}

/**
 * The bar is half full at the mean.
 * @param {NodeLoad} load
 */
function loadMeter({ percentOfMean, hot }) {
  const style = { "--share": `${Math.min(percentOfMean / 2, 100)}%`, "--tone": `var(--${hot ? "warn" : "accent"})` };
  return h("span.metered", null, h("span.meter", { style, "aria-hidden": "true" }), timesMean(percentOfMean));
}

/**
 * @param {Member} member
 * @param {string | undefined} local The node's state in a one-process cluster, which knows why a node is silent.
 */
function stateBadge({ answered, state }, local) {
  if (local === "killed" || local === "failed") return badge("bad", local);
  return answered ? badge(state === "ready" ? "good" : "warn", state ?? "unknown") : badge("bad", "no answer");
}

/** @param {Member} member */
function loadOf({ answered, load, suspectedSince }) {
  if (!answered) return suspectedSince && ["Silent since ", time(suspectedSince)];
  return load && `${rate(load.requestsPerSecond)} req/s · ${load.cpuPercent}% CPU`;
}
