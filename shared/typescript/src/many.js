// Reads many entities in batches. Each item of a batch ends as a request of its own could, and is retried by the same rules.

import { DONE, sleep } from "./abort.js";
import { READ_OPTIONS, pathOf } from "./call.js";
import { entityPath, isAbsent } from "./entity.js";
import { UnavailableError, checkName, checkOptions, positive } from "./errors.js";
import { refusalOf } from "./http.js";
import { historyOf } from "./version.js";

/** @typedef {import("./call.js").Call} Call */
/** @typedef {import("./call.js").Transport} Transport */
/** @typedef {import("./index.js").ReadOptions} ReadOptions */
/** @typedef {import("./index.js").Snapshot | null} Found */
/** @typedef {{ status: number, headers?: Record<string, string>, body?: any, omitted?: boolean }} Item */

/** The most requests that a gateway takes in one batch. */
const ITEMS_MAX = 100;

/**
 * @param {Transport} transport
 * @param {string} kind
 * @param {Iterable<string>} ids
 * @param {ReadOptions} options
 * @returns {Promise<Found[]>}
 */
export async function getMany(transport, kind, ids, options) {
  checkOptions(options, READ_OPTIONS);
  checkName("kind", kind);
  if (typeof ids === "string" || typeof ids?.[Symbol.iterator] !== "function") throw new TypeError("ids must be an array of ids");
  /** @type {Call[]} */
  const reads = Array.from(ids, (id) => ({ method: "GET", path: entityPath(kind, id), consistency: options.consistency }));

  const ends = options.deadlineMs === undefined ? undefined : performance.now() + positive("deadlineMs", options.deadlineMs);
  const [guard, scope] = [transport.credentials.guard(), transport.scope(options.signal)];
  /** @type {Found[]} */
  const found = [];
  try {
    // One batch after the other, so that the session stays whole.
    for (let first = 0; first < reads.length; first += ITEMS_MAX) {
      found.push(...(await readBatch(transport, reads.slice(first, first + ITEMS_MAX), options, { ends, guard, signal: scope.signal })));
    }
    return found;
  } finally {
    scope.abort(DONE);
  }
}

/**
 * Sends a batch, and then again those of its reads that have no result yet.
 * @param {Transport} transport
 * @param {Call[]} reads
 * @param {ReadOptions} options
 * @param {{ ends?: number, guard: () => void, signal: AbortSignal }} whole What all batches of the call share. `guard` throws if the
 * user has changed.
 */
async function readBatch(transport, reads, options, { ends, guard, signal }) {
  const [deadline, retry] = [ends ?? performance.now() + transport.deadlineMs, transport.newRetry(transport.attemptsMax)];
  /** @type {Found[]} */
  const found = reads.map(() => null);

  for (let open = [...reads.keys()], isFirst = true; open.length > 0; isFirst = false) {
    // The first batch has the time of any call, which a wait in the client's queue prolongs.
    const deadlineMs = isFirst && ends === undefined ? undefined : Math.max(deadline - performance.now(), 1);
    const items = await send(transport, open.map((place) => reads[place]), { ...options, deadlineMs });
    guard();

    const sent = open;
    let failure;
    open = [];
    for (const [index, { status, headers, body, omitted }] of items.entries()) {
      const answer = { status, headers: new Headers(headers), body };
      const refusal = omitted ? undefined : refusalOf(answer, "version");
      if (omitted || refusal?.isRetryable) {
        open.push(sent[index]);
        failure = refusal ?? failure;
      } else if (refusal === undefined) found[sent[index]] = { ...body, ...historyOf(answer.headers) };
      else if (!isAbsent(refusal.toError())) throw refusal.toError();
    }

    if (failure === undefined) continue;
    const pause = retry.judge(failure, deadline - performance.now());
    if (pause === undefined) throw failure.toError();
    await sleep(pause, signal);
    signal.throwIfAborted();
  }
  return found;
}

/**
 * @param {Transport} transport
 * @param {Call[]} reads
 * @param {ReadOptions} options
 * @returns {Promise<Item[]>}
 */
async function send(transport, reads, options) {
  const batch = (/** @type {boolean} */ isSessionWhole) =>
    JSON.stringify({ requests: reads.map((read) => ({ method: read.method, path: pathOf(read, isSessionWhole) })) });
  const { body } = await transport.call({ method: "POST", path: ["batch", "reads"], body: batch(true), batch, member: "responses" }, options);

  /** @type {Item[]} */
  const items = body.responses;
  // If all were omitted, asking again would never end.
  if (items?.length !== reads.length || items.every(({ omitted }) => omitted)) {
    throw new UnavailableError(`the answer does not fit the ${reads.length} reads of its batch`);
  }
  return items;
}
