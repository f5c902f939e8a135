// The module "berth/console": adds `console`. Plain data is shown as JSON, and all else as in JavaScript.

import { isRepetition } from "berth/globals";
import { DEPTH_MAX, native, stringify } from "berth/shared";

/** @type {(value: any, outer: object[]) => string} `outer` are the objects that contain the value. */
function inspect(value, outer) {
  if (typeof value === "string") return stringify(value);
  if (typeof value === "bigint") return `${value}n`;
  if (typeof value === "function") return `[Function ${value.name}]`;
  if (Object(value) !== value || value instanceof Error || value instanceof RegExp) return String(value);
  if (value instanceof Date && Number.isNaN(value.getTime())) return "Invalid Date";
  if (outer.includes(value)) return "[Circular]";
  if (outer.length > DEPTH_MAX) return "…";
  const path = [...outer, value];
  const inner = (/** @type {unknown} */ part) => inspect(part, path);
  if (typeof value.toJSON === "function") return inner(value.toJSON());
  if (Array.isArray(value)) return `[${value.map(inner).join()}]`;
  if (value instanceof Map) return `Map{${Array.from(value, (pair) => pair.map(inner).join("=>")).join()}}`;
  if (value instanceof Set) return `Set{${Array.from(value, inner).join()}}`;
  const type = value[Symbol.toStringTag] ?? "";
  if (ArrayBuffer.isView(value) && "length" in value) return `${type}[${value}]`;
  const members = Object.keys(value).map((name) => `${stringify(name)}:${inner(value[name])}`);
  return `${type}{${members.join()}}`;
}

/** @type {(value: unknown) => string} */
function show(value) {
  if (typeof value === "string") return value;
  if (value instanceof Error) return `${value}\n${value.stack}`;
  try {
    return inspect(value, []);
  } catch {
    return Object.prototype.toString.call(value);
  }
}

/** @type {Record<string, (value: string) => unknown>} By the letter after `%`. */
const CONVERSIONS = { d: Number, i: (text) => Number.parseInt(text), f: Number.parseFloat, c: () => "" };

/** @type {(values: unknown[]) => string} */
function line(values) {
  const [first, ...rest] = values;
  if (typeof first !== "string" || rest.length === 0) return values.map(show).join(" ");
  const filled = first.replace(/%([sdifjoOc%])/g, (whole, letter) => {
    if (letter === "%") return "%";
    return rest.length === 0 ? whole : `${(CONVERSIONS[letter] ?? String)(show(rest.shift()))}`;
  });
  return [filled, ...rest.map(show)].join(" ");
}

/** @type {(level: number) => (...values: unknown[]) => void} Levels count from debug up to error. */
const logger =
  (level) =>
  (...values) => {
    if (!isRepetition()) native.log(level, line(values));
  };
const [debug, log, warn, error] = [logger(0), logger(1), logger(2), logger(3)];
/** Counters would outlive a command, and the clock stands still during one. */
const ignore = () => {};

globalThis.console = {
  ...{ debug, log, info: log, warn, error, group: log, groupCollapsed: log },
  ...{ groupEnd: ignore, clear: ignore, countReset: ignore, time: ignore, timeLog: ignore, timeEnd: ignore },
  count: (label = "default") => log(label),
  dir: (/** @type {unknown} */ value) => log(value),
  table: (/** @type {unknown} */ rows) => log(rows),
  trace: (/** @type {unknown[]} */ ...values) => warn(`Trace: ${line(values)}\n${new Error().stack}`),
  assert(/** @type {unknown} */ holds, /** @type {unknown[]} */ ...values) {
    if (!holds) warn(`Assertion failed${values.length > 0 ? ": " : ""}${line(values)}`);
  },
};
