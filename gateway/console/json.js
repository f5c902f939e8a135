// Shows the JSON values of entities. Integers stay exact, and a value of any size becomes a bounded number of elements.

import { stringifyJson } from "./client/index.js";
import { isObject, isSmall } from "./diff.js";
import { h } from "./dom.js";
import { plural, shorten } from "./format.js";

/**
 * @import { Line } from "./diff.js"
 * @import { Child } from "./dom.js"
 */

const LINES_MAX = 1000;
const LINE_CHARACTERS_MAX = 2000;

/**
 * Draws the lines of a difference. Signs and hidden labels mark the changes, so that they do not depend on colour.
 * @param {(Line | number)[]} lines A number stands for that many unchanged lines.
 * @param {string} label
 */
export function listing(lines, label) {
  const rows = lines
    .slice(0, LINES_MAX)
    .map((line) => (typeof line === "number" ? gap(plural(line, "unchanged line")) : row(line)));
  const rest =
    lines.length > LINES_MAX &&
    gap(`${plural(lines.length - LINES_MAX, "more line")}; download the state to see all of it`);
  return h("div.listing", { role: "group", "aria-label": label, tabindex: 0 }, rows, rest);
}

/**
 * Draws the beginning of a value on one line, without the braces of an object. Large members are only counted.
 * @param {unknown} value
 * @param {number} [most] The number of characters.
 */
export function preview(value, most = 160) {
  if (!isObject(value)) return h("code.preview", null, inline(value, most));
  const entries = Object.entries(value);
  let left = most;
  const end = entries.findIndex(([key, item]) => {
    left -= key.length + (typeof item === "string" ? item.length : 12) + 4;
    return left < 0;
  });
  const shown = end < 0 ? entries : entries.slice(0, end + 1);
  return h("code.preview", null, members(shown, most), shown.length < entries.length && ", …");
}

/**
 * Saves a value as a file.
 * @param {string} name
 * @param {unknown} value
 */
export function download(name, value) {
  save(name, new Blob([stringifyJson(value, 2), "\n"], { type: "application/json" }));
}

/**
 * @param {string} name
 * @param {Blob} file
 */
export function save(name, file) {
  const href = URL.createObjectURL(file);
  Object.assign(document.createElement("a"), { href, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
}

/** @param {Line} line */
function row({ sign, depth, key, bracket, value }) {
  const change = sign === "+" ? "added" : sign === "-" && "removed";
  return h(
    "div.line",
    { class: change, style: { "--depth": String(depth) } },
    change && h("span.unseen", null, `${change} `),
    key !== undefined && [h("bdi.key", null, shorten(keyText(key), LINE_CHARACTERS_MAX)), ": "],
    bracket ?? inline(value, LINE_CHARACTERS_MAX),
  );
}

/** @param {string} text */
function gap(text) {
  return h("div.line.gap", null, text);
}

/** @param {string} key */
export function keyText(key) {
  return /^[\w-]+$/.test(key) ? key : JSON.stringify(key);
}

/**
 * @param {unknown} value
 * @param {number} most Limits the characters of each text.
 * @returns {Child}
 */
function inline(value, most) {
  if (typeof value !== "object" || value === null) {
    return h("bdi", { class: typeof value === "string" ? "text" : "literal" }, shorten(stringifyJson(value), most));
  }
  const size = Object.keys(value).length;
  if (Array.isArray(value)) {
    return [
      "[",
      isSmall(value) ? value.map((item, index) => [index > 0 && ", ", inline(item, most)]) : plural(size, "item"),
      "]",
    ];
  }
  return size ? ["{ ", isSmall(value) ? members(Object.entries(value), most) : plural(size, "field"), " }"] : "{}";
}

/**
 * @param {[string, unknown][]} entries
 * @param {number} most
 */
function members(entries, most) {
  return entries.map(([key, item], index) => [
    index > 0 && ", ",
    h("bdi.key", null, shorten(keyText(key), most)),
    ": ",
    inline(item, most),
  ]);
}
