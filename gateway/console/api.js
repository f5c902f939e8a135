// The console's calls to the gateway. Credentials live only in this module's memory, so a reload forgets them.

import { RefusedError, UnavailableError, connect, parseJson } from "./client/index.js";

/**
 * @typedef {{ allowed: boolean, needs?: string, detail?: string }} Verdict
 * @typedef {object} Access What the caller may do.
 * @property {Verdict} cluster
 * @property {Verdict} messages
 * @property {Verdict} nodes
 * @property {Verdict} entities
 * @property {string | null} adminPrincipal
 * @property {string | null} principal
 * @property {boolean} mayViewAs
 * @property {number | null} publicPort
 * @property {boolean} publicTls
 * @property {string} version
 * @typedef {{ admin: string, api: string }} Credentials
 */

/** A person is waiting, so calls give up sooner than those of a program. */
const DEADLINE_MS = 10_000;

/** @type {Credentials} */
let credentials = { admin: "", api: "" };
let clockOffsetMs = 0;

/** The client of the entity API. A client keeps its token, so it is replaced together with the credentials. */
export let berth = clientOf(credentials);

export function currentCredentials() {
  return credentials;
}

/** @param {Credentials} entered */
export function useCredentials(entered) {
  credentials = entered;
  berth = clientOf(entered);
}

/**
 * Asks what a caller with these credentials may do.
 * @returns {Promise<Access>}
 */
export function fetchAccess(offered = credentials) {
  return call("access", { headers: headersOf(offered) });
}

/**
 * The members of the cluster, for views that know nodes only by their addresses. They manage without, so this never fails.
 * @param {AbortSignal} signal
 * @returns {Promise<import("./cluster-model.js").Member[]>}
 */
export function fetchMembers(signal) {
  return call("overview", { signal }).then(
    (overview) => /** @type {import("./cluster-model.js").Overview} */ (overview).cluster.members,
    () => [],
  );
}

/** The gateway's time in milliseconds, up to a second early. The browser's own clock may be far off. */
export function gatewayNow() {
  return Date.now() + clockOffsetMs;
}

/**
 * Makes one attempt at a call below `api/`, and throws the same errors as the client.
 * @template T
 * @param {string} path
 * @param {RequestInit} [init]
 * @param {number} [deadlineMs]
 * @returns {Promise<T>}
 */
export async function call(path, init = {}, deadlineMs = DEADLINE_MS) {
  const signal = AbortSignal.any([AbortSignal.timeout(deadlineMs), ...(init.signal ? [init.signal] : [])]);
  let response, text;
  try {
    response = await fetch(`api/${path}`, { headers: headersOf(credentials), cache: "no-store", ...init, signal });
    text = await response.text();
  } catch {
    throw new UnavailableError(
      "the gateway does not answer; check that it is running and that its admin port is reachable",
    );
  }
  const sent = Date.parse(response.headers.get("date") ?? "");
  // The header is rounded down to a second, so the greatest offset is the best one until a clock is set.
  const offset = sent - Date.now();
  if (offset > clockOffsetMs || offset < clockOffsetMs - 1500) clockOffsetMs = offset;

  const body = /json/.test(response.headers.get("content-type") ?? "") ? parseJson(text) : undefined;
  if (response.ok && (body !== undefined || response.status === 204)) return /** @type {T} */ (body);
  const detail = `the answer, with status ${response.status}, did not come from Berth; check any proxy before the gateway`;
  throw new RefusedError({ status: response.status, detail, .../** @type {object | undefined} */ (body) });
}

/** @param {Credentials} offered */
function clientOf({ admin, api }) {
  const url = new URL("api", location.href).href;
  return connect({ url, token: admin || undefined, headers: headersOf({ admin: "", api }), deadlineMs: DEADLINE_MS });
}

/**
 * @param {Credentials} offered
 * @returns {Record<string, string>}
 */
export function headersOf({ admin, api }) {
  return { ...(admin && { authorization: `Bearer ${admin}` }), ...(api && { "berth-authorization": `Bearer ${api}` }) };
}

/**
 * Reads a page of the feed, and passes the gaps that forgotten entities have left.
 * @param {Parameters<typeof berth.feed>[0]} query
 * @returns {Promise<import("./client/index.js").FeedPage>}
 */
export async function feedPage(query) {
  try {
    return await berth.feed({ ...query, upcast: false });
  } catch (error) {
    if (!(error instanceof RefusedError && error.problem.forgotten)) throw error;
    return feedPage({ ...query, cursor: error.problem.resume });
  }
}
