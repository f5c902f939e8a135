// The view of how full the cluster is: disks and the days that they will last, shards, idempotency keys, and the backup.

import { call, fetchMembers } from "./api.js";
import { namer } from "./cluster-model.js";
import { h, render } from "./dom.js";
import { bytes, count, duration, plural, some } from "./format.js";
import { badge, card, empty, heading, paged, progressOf, sentence, stat, table } from "./notices.js";
import { poll } from "./poll.js";
import { link } from "./routes.js";

/**
 * @import { Member } from "./cluster-model.js"
 * @import { Child } from "./dom.js"
 * @typedef {object} Disk
 * @property {number} totalBytes
 * @property {number} freeBytes
 * @property {number} reusableBytes
 * @property {number} reserveBytes
 * @property {number | null} bytesPerDay
 * @typedef {{ shard: number, keys: number, measured: { entities: number, bytes: number, secondsAgo: number } | null }} Shard
 * @typedef {object} Node
 * @property {string} address
 * @property {Disk | null} disk
 * @property {number} storeBytes
 * @property {number} journalBytes
 * @property {number} keys
 * @property {number} keyBytes
 * @property {number} keyBytesMax
 * @property {{ lagMillis: number | null, obstacle: string | null } | null} archive
 * @property {number} shardBytesMax
 * @property {Shard[]} shards
 * @typedef {{ nodes: Node[], unanswered: string[], isComplete: boolean }} Capacity
 * @typedef {(address: string) => string} Namer
 */

const POLL_MS = 2000;
const ROWS_PER_PAGE = 24;
/** Nodes warn of a disk that is full within 3 days. */
const DAYS = { bad: 3, warn: 14, told: 365 };
const BACKUP_SECONDS = { bad: 600, warn: 120 };

/** @type {import("./main.js").View} */
export function capacityView({ root, signal }) {
  /** @type {import("./poll.js").Loaded<Capacity>} */
  let loaded = {};
  /** @type {Member[]} */
  let members = [];
  const draw = () =>
    render(root, heading("Capacity"), progressOf(loaded, "capacity"), loaded.data && page(loaded.data, members));
  /** @type {(signal: AbortSignal) => Promise<Capacity>} */
  const load = (signal) => call("capacity", { signal });
  poll(signal, POLL_MS, load, (next) => {
    loaded = next;
    draw();
  });
  poll(signal, POLL_MS, fetchMembers, ({ data = [] }) => {
    members = data;
    draw();
  });
  draw();
  return draw;
}

/**
 * @param {Capacity} capacity
 * @param {Member[]} members
 * @returns {Child}
 */
function page({ nodes, unanswered, isComplete }, members) {
  const gaps = unanswered.length > 0 && h("div.notice.warn", null, `Numbers are missing for ${some(unanswered, 3)}.`);
  if (!nodes.length) return [gaps, h("div.card", null, empty("No node has reported its capacity"))];
  const name = namer(members.length ? members : nodes.map(({ address }) => ({ id: null, address })));
  const obstacles = new Set(nodes.flatMap(({ archive }) => archive?.obstacle ?? []));
  return [
    gaps,
    [...obstacles].map((obstacle) => h("div.notice.bad", null, sentence(obstacle))),
    h("dl.stats", null, diskStats(nodes, name), dataStats(nodes, isComplete), backupStat(nodes, isComplete)),
    nodesCard(nodes, name),
    shardsCard(nodes, name),
  ];
}

/** @param {Disk} disk */
function usedShare({ totalBytes, freeBytes, reusableBytes }) {
  return Math.min(Math.max(1 - (freeBytes + reusableBytes) / totalBytes, 0), 1) || 0;
}

/**
 * The days until the disk has only its reserve. The result is null while its growth is not known.
 * @param {Disk} disk
 */
function daysLeft({ freeBytes, reusableBytes, reserveBytes, bytesPerDay }) {
  const room = freeBytes + reusableBytes - reserveBytes;
  return room <= 0 ? 0 : bytesPerDay === null ? null : room / bytesPerDay;
}

/** @param {Disk} disk */
function toneOf(disk) {
  const days = daysLeft(disk) ?? Infinity;
  return days < DAYS.bad ? "bad" : days < DAYS.warn || usedShare(disk) > 0.85 ? "warn" : "";
}

/** @param {number} days */
function timeLeft(days) {
  if (days === 0) return "None";
  if (days === Infinity) return "Not growing";
  return days > DAYS.told ? "Over a year" : days < 2 ? duration(days * 86_400) : `${Math.floor(days)} days`;
}

/**
 * @param {Node[]} nodes
 * @param {Namer} name
 */
function diskStats(nodes, name) {
  const disks = nodes.flatMap(({ address, disk }) => (disk ? [{ address, disk, days: daysLeft(disk) }] : []));
  const [fullest] = disks.toSorted((a, b) => usedShare(b.disk) - usedShare(a.disk));
  const [first] = disks.filter(({ days }) => days !== null).toSorted((a, b) => Number(a.days) - Number(b.days) || 0);
  const percent = fullest && [
    toned(toneOf(fullest.disk), Math.round(usedShare(fullest.disk) * 100)),
    h("small", null, " %"),
  ];
  const days = first?.days ?? 0;
  return [
    stat("Fullest disk", percent ?? "–", fullest ? `on ${name(fullest.address)}` : "no disk reports its size"),
    first
      ? stat(
          "Time left",
          toned(toneOf(first.disk), timeLeft(days)),
          days > DAYS.told ? "on every disk" : `on ${name(first.address)}`,
        )
      : stat("Time left", "–", "known after a node's first hour"),
  ];
}

/**
 * @param {Node[]} nodes
 * @param {boolean} isComplete
 */
function dataStats(nodes, isComplete) {
  const shards = nodes.flatMap((node) => node.shards);
  const sum = (/** @type {(shard: Shard) => number | undefined} */ of) =>
    shards.reduce((total, shard) => total + (of(shard) ?? 0), 0);
  const measured = shards.filter((shard) => shard.measured).length;
  const scope = isComplete ? `in ${plural(shards.length, "shard")}` : "without the missing shards";
  const note = measured < shards.length ? `${count(measured)} of ${plural(shards.length, "shard")} measured` : null;
  return [
    stat("Data", measured ? bytes(sum((shard) => shard.measured?.bytes)) : "–", note ?? "without its replicas"),
    stat("Entities", measured ? count(sum((shard) => shard.measured?.entities)) : "–", note ?? scope),
    stat("Idempotency keys", count(sum((shard) => shard.keys)), scope),
  ];
}

/**
 * @param {Node[]} nodes
 * @param {boolean} isComplete
 */
function backupStat(nodes, isComplete) {
  const label = "Age of the backup";
  if (!nodes.some(({ archive }) => archive)) return stat(label, toned("warn", "No backup"), "archive.url is not set");
  const lags = nodes.filter(({ shards }) => shards.length).map(({ archive }) => archive?.lagMillis ?? Infinity);
  const worst = Math.max(0, ...lags);
  if (worst === Infinity) return stat(label, toned("bad", "Incomplete"), "a shard is not archived");
  return isComplete
    ? stat(label, backupAge(worst), "newer writes may be missing in it")
    : stat(label, toned("warn", "Unknown"), "the owner of a shard is missing");
}

/** @param {number} millis */
function backupAge(millis) {
  const seconds = Math.ceil(millis / 1000);
  return toned(seconds > BACKUP_SECONDS.bad ? "bad" : seconds > BACKUP_SECONDS.warn ? "warn" : "", duration(seconds));
}

/**
 * @param {Node[]} nodes
 * @param {Namer} name
 */
function nodesCard(nodes, name) {
  const order = new Intl.Collator("en", { numeric: true }).compare;
  const hasArchive = nodes.some(({ archive }) => archive);
  const rows = nodes
    .toSorted((a, b) => order(a.address, b.address))
    .map(({ address, disk, storeBytes, journalBytes, keys, keyBytes, keyBytesMax, archive }) => {
      const days = disk && daysLeft(disk);
      const growth = disk?.bytesPerDay ? h("span.muted", null, ` at ${bytes(disk.bytesPerDay)} a day`) : null;
      const used = disk && `${bytes(usedShare(disk) * disk.totalBytes)} of ${bytes(disk.totalBytes)}`;
      const lag = archive?.lagMillis ?? null;
      return h(
        "tr",
        { key: address },
        h("th", { scope: "row", title: address }, name(address)),
        h("td", null, disk ? meter(usedShare(disk), toneOf(disk), used) : "Unknown"),
        h("td", null, disk && days !== null ? [toned(toneOf(disk), timeLeft(days)), growth] : muted("Not known yet")),
        h("td.number", null, bytes(storeBytes)),
        h("td.number", null, bytes(journalBytes)),
        h("td.number", null, count(keys)),
        h("td.number", null, bytes(keyBytes), muted(` of ${bytes(keyBytesMax)}`)),
        hasArchive &&
          h("td.number", null, lag === null ? badge("bad", archive ? "Incomplete" : "Off") : backupAge(lag)),
      );
    });
  const columns = ["Node", "Disk", "Time left", ">Store", ">Journal", ">Keys", ">Key memory"];
  const aside = "Time left assumes the growth of the last 6 hours.";
  return card("Nodes", aside, table("Nodes", hasArchive ? [...columns, ">Backup"] : columns, rows));
}

/**
 * @param {Node[]} nodes
 * @param {Namer} name
 */
function shardsCard(nodes, name) {
  const shards = nodes
    .flatMap(({ address, shards }) => shards.map((shard) => ({ ...shard, address })))
    .toSorted((a, b) => (b.measured?.bytes ?? 0) - (a.measured?.bytes ?? 0) || a.shard - b.shard);
  const limit = Math.max(...nodes.map(({ shardBytesMax }) => shardBytesMax));
  const largest = shards[0]?.measured?.bytes || 1;
  const { shown, pager } = paged(shards, ROWS_PER_PAGE);
  const rows = shown.map(({ shard, address, keys, measured }) =>
    h(
      "tr",
      { key: shard },
      h("th", { scope: "row" }, h("a", { href: link(["cluster"], { shard }) }, `Shard ${shard}`)),
      h("td", null, name(address)),
      h(
        "td",
        null,
        measured
          ? meter(measured.bytes / largest, measured.bytes > limit ? "warn" : "", bytes(measured.bytes))
          : muted("Measuring…"),
      ),
      h("td.number", null, measured ? count(measured.entities) : "–"),
      h("td.number", null, count(keys)),
    ),
  );
  const age = Math.max(0, ...shards.map(({ measured }) => measured?.secondsAgo ?? 0));
  const aside = `Largest first. Split them above a mean of ${bytes(limit)}.${age > 60 ? ` Sizes are up to ${duration(age)} old.` : ""}`;
  const columns = ["Shard", "Owner", "Size", ">Entities", ">Keys"];
  return card("Shards", aside, rows.length ? table("Shards", columns, rows) : empty("No shard has an owner"), pager);
}

/**
 * @param {number} share
 * @param {string} tone
 * @param {Child} text
 */
function meter(share, tone, text) {
  const bar = h("span.meter", { class: tone, style: { "--share": `${(share * 100).toFixed(1)}%` } });
  return h("span.metered", null, bar, h("span", null, text));
}

/**
 * @param {string} tone
 * @param {Child} content
 */
function toned(tone, content) {
  return h("span", { class: tone && `toned ${tone}` }, content);
}

/** @param {string} text */
function muted(text) {
  return h("span.muted", null, text);
}
