// Describes the elements of a page of the manual. It knows only the Markdown that the runbooks use, and makes no markup
// from text. Pure.

import { h } from "./dom.js";
import { table } from "./notices.js";

/**
 * @import { Child } from "./dom.js"
 * @typedef {(target: string, label: Child) => Child} Linker
 */

/** A block of code, or lines up to an empty one. */
const BLOCK = /^```.*\n([^]*?)^```$|(?:^(?!```).+\n?)+/gm;
const HEADING = /^(#+) (.+)/;
const ITEM = /^(?:-|\d+\.) /m;
/** Code, bold text, emphasis, or a link or picture. */
const SPAN = /`([^`]+)`|\*\*((?:`[^`]+`|[^`])+?)\*\*|\*([^*`]+)\*|(!?)\[((?:`[^`]+`|[^\]`])*)\]\(([^)]+)\)/g;

/**
 * @param {string} text
 * @param {Linker} link
 * @returns {Child[]}
 */
export function fromMarkdown(text, link) {
  // Comments only direct the tests of the manual.
  const blocks = text.replace(/^<!--.*-->$/gm, "").matchAll(BLOCK);
  return Array.from(blocks, ([whole, code]) =>
    code === undefined ? block(whole.trim(), link) : h("pre", { tabindex: 0 }, h("code", null, code)),
  );
}

/**
 * @param {string} text
 * @param {Linker} link
 */
function block(text, link) {
  const [, marks, title = ""] = HEADING.exec(text) ?? [];
  if (marks) return h(`h${marks.length}`, { id: anchorOf(title) }, spans(title, link));

  if (text.startsWith("|")) {
    const [columns = [], , ...rows] = text.split("\n").map(cellsOf);
    const row = (/** @type {string[]} */ cells) =>
      h("tr", null, ...cells.map((cell) => h("td", null, spans(cell, link))));
    const names = columns.map((column) => column.replaceAll("`", ""));
    return table(names.join(", "), names, rows.map(row));
  }

  if (text.search(ITEM) !== 0) return h("p", null, spans(text, link));
  const [, ...items] = text.split(ITEM);
  const entries = items.map((item) => h("li", null, spans(item, link)));
  return text.startsWith("-") ? h("ul", null, entries) : h("ol", { start: parseInt(text) }, entries);
}

/** @param {string} row */
function cellsOf(row) {
  const cells = row.split(/(?<!\\)\|/).slice(1, -1);
  return cells.map((cell) => cell.trim().replaceAll("\\|", "|"));
}

/**
 * @param {string} text
 * @param {Linker} link
 * @returns {Child[]}
 */
function spans(text, link) {
  /** @type {Child[]} */
  const parts = [];
  let end = 0;
  for (const { 0: whole, 1: code, 2: bold, 3: emphasis, 4: picture, 5: label, 6: target, index } of text.matchAll(
    SPAN,
  )) {
    parts.push(text.slice(end, index));
    if (code) parts.push(h("code", null, code));
    else if (bold) parts.push(h("strong", null, spans(bold, link)));
    else if (emphasis) parts.push(h("em", null, emphasis));
    else if (target && !picture) parts.push(link(target, spans(label ?? "", link)));
    end = index + whole.length;
  }
  return [...parts, text.slice(end)];
}

/**
 * The anchor that GitHub and the book give a heading.
 * @param {string} title
 */
function anchorOf(title) {
  const words = title.toLowerCase().replace(/[^\w\- ]/g, "");
  return words.replaceAll(" ", "-");
}
