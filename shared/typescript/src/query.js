// Builds the requests for listings, queries and totals, and reads their pages.

import { READ_OPTIONS } from "./call.js";
import { checkName, checkOptions } from "./errors.js";
import { stringifyJson } from "./json.js";

/** @typedef {import("./call.js").Call} Call */
/** @typedef {import("./call.js").Parameter} Parameter */
/** @typedef {import("./call.js").Transport} Transport */
/** @typedef {import("./index.js").ReadOptions} ReadOptions */

const AGGREGATES = /** @type {const} */ (["group", "sum", "min", "max"]);

/**
 * @param {string} kind
 * @param {import("./index.js").Query & ReadOptions} query
 * @returns {Call}
 */
export function queryCall(kind, query) {
  checkOptions(query, ["where", "order", "prefix", "limit", "cursor", "through", "states", "include", "partial", ...READ_OPTIONS]);
  const { where, order, prefix, limit, cursor, through, states, include = [], consistency } = query;
  /** @type {Parameter[]} */
  const others = Object.entries({ order, prefix, limit, cursor, through, include: states ? "state" : undefined });
  for (const field of [include].flat()) others.push(["include", field]);
  if (query.partial) others.push(["partial", "true"]);
  const path = ["entities", checkName("kind", kind)];
  return { method: "GET", path, query: [...conditions(where), ...others], consistency, member: "entities" };
}

/**
 * @param {string} kind
 * @param {import("./index.js").TotalsQuery & ReadOptions} query
 * @returns {Call}
 */
export function totalsCall(kind, query) {
  checkOptions(query, ["where", "partial", ...AGGREGATES, ...READ_OPTIONS]);
  const parameters = conditions(query.where);
  for (const name of AGGREGATES) {
    for (const field of [query[name] ?? []].flat()) parameters.push([name, field]);
  }
  if (query.partial) parameters.push(["partial", "true"]);
  return { method: "GET", path: ["totals", checkName("kind", kind)], query: parameters, consistency: query.consistency, member: "groups" };
}

/**
 * @param {Transport} transport
 * @param {string} kind
 * @param {import("./index.js").Query & ReadOptions} query
 * @returns {AsyncGenerator<import("./index.js").Listed, void>}
 */
export async function* queryAll(transport, kind, query) {
  if ("include" in query) throw new TypeError("queryAll yields no pages, so it cannot have include; use query() with cursor");
  let { cursor } = query;
  const guard = transport.credentials.guard();
  do {
    const { body: page } = await transport.call(queryCall(kind, { ...query, cursor }), query);
    guard();
    for (const entity of page.entities) {
      yield entity;
      guard();
    }
    cursor = page.next ?? undefined;
  } while (cursor !== undefined && cursor !== query.through);
}

/**
 * Writes a time with six decimals, as a `Timestamp` in a state has, so that the two compare as text.
 * @param {Date | string | undefined} time
 */
export function timeText(time) {
  return time instanceof Date ? time.toISOString().replace("Z", "000Z") : time;
}

/**
 * @param {readonly import("./index.js").Condition[]} [where]
 * @param {"where" | "until"} [name]
 * @returns {Parameter[]}
 */
export function conditions(where = [], name = "where") {
  if (!Array.isArray(where) || !where.every((condition) => Array.isArray(condition) && condition.length === 3)) {
    throw new TypeError(`${name} must be a list of conditions, such as [["status", "eq", "open"]]`);
  }
  return where.map(([field, operator, value]) => [name, `${field}:${operator}:${valueText(value)}`]);
}

/**
 * The gateway reads a value as JSON if it can, so text such as "123" needs quotes. Other text has none, as times require.
 * @param {import("./index.js").Condition[2]} value
 */
function valueText(value) {
  if (value instanceof Date) return timeText(value);
  if (Array.isArray(value)) return stringifyJson(value.map((each) => (each instanceof Date ? timeText(each) : each)));
  if (typeof value !== "string") return stringifyJson(value);
  try {
    JSON.parse(value);
    return JSON.stringify(value);
  } catch {
    return value;
  }
}
