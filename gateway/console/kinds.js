// Asks which kinds there are, and which of them the feed has.

import { berth } from "./api.js";
import { RefusedError } from "./client/index.js";

/** A reader of the feed may name this many kinds. */
const FEED_KINDS_MAX = 64;

/** Berth's own kinds have views of their own, so they come last. */
export async function sortedKinds(/** @type {AbortSignal} */ signal) {
  const isOwn = (/** @type {{ kind: string }} */ { kind }) => Number(kind.startsWith("berth-"));
  return (await berth.kinds({ signal })).toSorted((a, b) => isOwn(a) - isOwn(b));
}

/**
 * Finds out how to read all of the feed. `named` is set if it has only these kinds, and the result is null if it has none. No
 * call lists them, so this tries each.
 * @param {AbortSignal} signal
 * @returns {Promise<{ named?: string[] } | null>}
 */
export async function feedKinds(signal) {
  const isServed = (/** @type {string[] | undefined} */ kinds) =>
    berth.feed({ kinds, from: "now", signal }).then(
      () => true,
      (error) => (error instanceof RefusedError && error.code === "no-feed" ? false : Promise.reject(error)),
    );
  if (await isServed(undefined)) return {};
  // Even a feed of all kinds has replicated ones only for readers that name them.
  const kinds = (await sortedKinds(signal)).filter((each) => !each.kind.startsWith("berth-") && !each.replicated);
  const served = await Promise.all(kinds.map(({ kind }) => isServed([kind])));
  const named = kinds.filter((_, index) => served[index]).map(({ kind }) => kind);
  return named.length ? { named: named.slice(0, FEED_KINDS_MAX) } : null;
}
