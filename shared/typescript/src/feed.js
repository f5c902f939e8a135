// Reads the change feed. Requests use POST, because the cursor of a large cluster does not fit into a URL.

import { CALL_OPTIONS } from "./call.js";
import { checkOptions } from "./errors.js";
import { stringifyJson } from "./json.js";
import { timeText } from "./query.js";
import { FOLLOW_OPTIONS } from "./status.js";
import { poll } from "./stream.js";

/** @typedef {import("./call.js").Transport} Transport */
/** @typedef {import("./index.js").FeedQuery} FeedQuery */
/** @typedef {import("./index.js").FeedPage} FeedPage */

const FEED_OPTIONS = ["kinds", "prefix", "view", "from", "cursor", "limit", "partition", "upcast"];

/**
 * @param {Transport} transport
 * @param {FeedQuery & import("./index.js").CallOptions & { waitSeconds?: number }} query
 * @returns {Promise<FeedPage>}
 */
export async function readFeed(transport, query) {
  checkOptions(query, [...FEED_OPTIONS, ...CALL_OPTIONS, "waitSeconds"]);
  const page = (await transport.call(feedCall(query, query.waitSeconds ?? 0), query)).body;
  logRestore(page);
  return page;
}

/**
 * @param {Transport} transport
 * @param {FeedQuery & import("./index.js").FollowOptions} query
 * @returns {AsyncGenerator<FeedPage, void>}
 */
export async function* followFeed(transport, query) {
  checkOptions(query, [...FEED_OPTIONS, ...FOLLOW_OPTIONS]);
  let { cursor } = query;
  let hasCaughtUp = false;
  for await (const page of poll(transport, (seconds) => feedCall({ ...query, cursor }, seconds), query)) {
    logRestore(page);
    // A cursor that has only moved is news too: an older one is refused once a later deletion is forgotten.
    const isNews = page.events.length > 0 || page.cursor !== cursor || page.restoredTo || (page.caughtUp && !hasCaughtUp);
    cursor = page.cursor;
    hasCaughtUp ||= page.caughtUp;
    if (isNews) yield page;
  }
}

/** @param {FeedPage} page */
function logRestore({ restoredTo }) {
  if (restoredTo) console.warn(`berth: the cluster was restored or recovered, and may have lost events after ${restoredTo}`);
}

/**
 * @param {FeedQuery} query
 * @param {number} wait In seconds.
 * @returns {import("./call.js").Call}
 */
function feedCall({ kinds, prefix, view, from, cursor, limit, partition, upcast }, wait) {
  if (kinds?.length === 0) throw new TypeError("kinds is empty; leave it out to read all kinds");
  const body = stringifyJson({ kind: kinds, prefix, view, from: timeText(from), cursor, limit, partition, upcast, wait });
  return { method: "POST", path: ["feed"], body, waitMs: wait * 1000, member: "cursor" };
}
