// Shows the JSON values of entities. Integers stay exact, and a value of any size becomes a bounded number of elements.

import { stringifyJson } from "./client/index.js";
import { fold, isObject } from "./diff.js";
import { h } from "./dom.js";
import { plural, shorten } from "./format.js";

/** @import { Line } from "./diff.js" */

/** A longer value has its unchanged parts folded, if it has changes. */
const UNFOLDED_LINES_MAX = 40;
const LINES_MAX = 1000;
const LINE_CHARACTERS_MAX = 2000;

/**
 * Draws the lines of a difference. Signs and hidden labels mark the changes, so that they do not depend on colour.
 * @param {Line[]} lines
 * @param {string} label
 */
export function listing(lines, label) {
  const all = lines.length > UNFOLDED_LINES_MAX && lines.some(({ sign }) => sign !== " ") ? fold(lines) : lines;
  const rows = all.slice(0, LINES_MAX).map((line) => (typeof line === "number" ? gap(plural(line, "unchanged line")) : row(line)));
  const rest = all.length > LINES_MAX && gap(`${plural(all.length - LINES_MAX, "more line")}; download the state to see all of it`);
  return h("div.listing", { role: "group", "aria-label": label, tabindex: 0 }, rows, rest);
}

/**
 * Draws the beginning of a value on one line, without the braces of an object.
 * @param {unknown} value
 * @param {number} [most] The number of characters.
 */
export function preview(value, most = 160) {
  const parts = [];
  let left = most;
  for (const [key, item] of isObject(value) ? Object.entries(value) : [/** @type {const} */ ([undefined, value])]) {
    if (left <= 0) {
      parts.push(" …");
      break;
    }
    const [name, text] = [key === undefined ? "" : `${shorten(keyText(key), left)}: `, shorten(stringifyJson(item), left)];
    parts.push([parts.length > 0 && ", ", h("bdi.key", null, name), h("bdi", { class: classOf(item) }, text)]);
    left -= name.length + text.length + 2;
  }
  return h("code.preview", null, parts);
}

/**
 * Saves a value as a file.
 * @param {string} name
 * @param {unknown} value
 */
export function download(name, value) {
  const href = URL.createObjectURL(new Blob([stringifyJson(value, 2), "\n"], { type: "application/json" }));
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
    bracket ?? h("bdi", { class: classOf(value) }, shorten(stringifyJson(value), LINE_CHARACTERS_MAX)),
  );
}

/** @param {string} text */
function gap(text) {
  return h("div.line.gap", null, text);
}

/** @param {string} key */
function keyText(key) {
  return /^[\w-]+$/.test(key) ? key : JSON.stringify(key);
}

/** @param {unknown} value */
function classOf(value) {
  if (typeof value === "string") return "text";
  return typeof value === "object" && value !== null ? null : "literal";
}
