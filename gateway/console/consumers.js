// The view of the feed's consumer groups and their lag. A group is an entity, so this only lists their states.

import { berth, gatewayNow } from "./api.js";
import { RefusedError } from "./client/index.js";
import { h, render } from "./dom.js";
import { duration, plural, some } from "./format.js";
import { badge, card, empty, feedIsOff, heading, progressOf, step, table, verbatim } from "./notices.js";
import { poll } from "./poll.js";
import { current, link } from "./routes.js";

/**
 * @typedef {object} Group
 * @property {{ kinds: string[], prefix: string, view: string } | null} filter
 * @property {Record<string, string>} members The end of each member's lease.
 * @property {{ holder: string | null, upTo: string }[]} partitions
 */

const KIND = "berth-consumer";
const POLL_MS = 2000;
const PAGE_SIZE = 50;
/** Members report about every 2 seconds, and a dead one is replaced within 15. */
const BEHIND_SECONDS = 20;

/** @type {import("./main.js").View} */
export function consumersView({ root, signal }) {
  let following = new AbortController();

  /** @param {import("./poll.js").Loaded<import("./client/index.js").Page>} loaded */
  function draw(loaded) {
    const { data: page, error } = loaded;
    if (error instanceof RefusedError && error.code === "unknown-kind") {
      return render(
        root,
        heading("Consumers"),
        h("div.card", null, feedIsOff("Consumer groups need the change feed.")),
      );
    }
    const rows = page?.entities.map(({ id, state }) => row(id, /** @type {Group | undefined} */ (state))) ?? [];
    const advice =
      "A group stores a position in the feed, and shares the work among its members. It appears here when the first member joins.";
    const columns = ["Group", "Reads", "Members", "Partitions", ">Lag", "Status"];
    const isLater = current().params.has("cursor");
    const steps = [
      step("First page", isLater && link(["consumers"])),
      step("Next", !!page?.next && link(["consumers"], { cursor: page.next })),
    ];
    const foot = (isLater || page?.next) && h("div.card-foot", null, h("span", null), steps);
    const groups =
      page &&
      card(
        "Groups",
        rows.length > 0 && "Lag is how long the oldest unprocessed event may have waited.",
        rows.length ? table("Groups", columns, rows) : empty("No consumer groups yet", advice),
        foot,
      );
    render(root, heading("Consumers"), progressOf(loaded, "consumer groups"), groups);
  }

  function follow() {
    following.abort();
    following = new AbortController();
    const query = { states: true, limit: PAGE_SIZE, cursor: current().params.get("cursor") ?? undefined };
    poll(
      AbortSignal.any([signal, following.signal]),
      POLL_MS,
      (visible) => berth.query(KIND, { ...query, signal: visible }),
      draw,
    );
  }

  draw({});
  follow();
  return follow;
}

/**
 * @param {string} id
 * @param {Group | undefined} group
 */
function row(id, group) {
  const now = gatewayNow();
  const { filter = null, members = {}, partitions = [] } = group ?? {};
  const live = Object.keys(members).filter((member) => Date.parse(members[member] ?? "") > now);
  const lags = partitions.map(({ upTo }) => Math.max(Math.round((now - Date.parse(upTo)) / 1000), 0));
  const lag = Math.max(0, ...lags);
  const cells = partitions.map(({ holder }, index) => {
    const isHeld = holder !== null && live.includes(holder);
    const title = `Partition ${index}: ${isHeld ? holder : "free"}, lag ${duration(lags[index] ?? 0)}`;
    return h("span.partition", { class: !isHeld ? "free" : (lags[index] ?? 0) > BEHIND_SECONDS && "behind", title });
  });
  const behind = lags.filter((each) => each > BEHIND_SECONDS).length;
  const status = !live.length
    ? badge("bad", "No members")
    : behind
      ? badge("warn", "Behind")
      : badge("good", "Keeping up");
  const reads = filter && [
    some(filter.kinds) || "all kinds",
    filter.prefix && [", ids that begin with ", verbatim(filter.prefix)],
    filter.view === "states" && ", as states",
  ];
  return h(
    "tr",
    { key: id },
    h("th.id", { scope: "row" }, h("a", { href: link(["entities", KIND, id]) }, verbatim(id))),
    h("td", null, reads),
    h("td", null, live.length ? verbatim(some(live, 3)) : h("span.muted", null, "None")),
    h(
      "td",
      null,
      h(
        "div.partitions",
        { role: "img", "aria-label": `${plural(partitions.length, "partition")}, ${behind} behind` },
        cells,
      ),
    ),
    h("td.number", null, duration(lag)),
    h("td", null, status),
  );
}
