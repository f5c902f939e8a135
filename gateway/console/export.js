// The dialog that saves an entity's history, or the events that match its filter, as a file.

import { stringifyJson } from "./client/index.js";
import { announce, dialog, h, submitting } from "./dom.js";
import { bytes, plural } from "./format.js";
import { currentFilter, matcher, pagesOf } from "./history.js";
import { save } from "./json.js";
import { explain } from "./notices.js";
import { attempt } from "./poll.js";

/**
 * @import { Entity, HistoryEvent } from "./client/index.js"
 * @typedef {{ label: string, type: string, head: string, line: (event: HistoryEvent) => string }} Format
 */

/** The browser holds the whole file until it is saved. */
const FILE_BYTES_MAX = 256 * 1024 * 1024;
/** Some East Asian versions of Excel also accept the full-width signs. */
const FORMULA = /^[\s\p{Control}'"]*[=+\-@＝＋－＠]/u;

/** @type {Record<string, Format>} */
const FORMATS = {
  jsonl: {
    label: "JSON Lines, exactly as the API gives the events",
    type: "application/jsonl",
    head: "",
    line: (event) => `${stringifyJson(event)}\n`,
  },
  csv: {
    label: "CSV, for a spreadsheet",
    type: "text/csv",
    // Without the byte order mark, Excel does not read UTF-8.
    head: "\uFEFFversion,time,type,principal,causation,data\r\n",
    line: ({ version, time, type, principal = "", causation = "", data }) =>
      `${version},${time},${[type, principal, causation, jsonCell(data)].map(cell).join(",")}\r\n`,
  },
};

/**
 * @param {Entity} entity
 * @param {number} top The newest known version, which only scales the bar of progress.
 */
export async function exportHistory(entity, top) {
  const [filter, cancel] = [currentFilter(), new AbortController()];
  await dialog("Export the history", (draw, close) => {
    let read = /** @type {number | null} */ (null);
    /** @type {unknown} */
    let error;

    const onsubmit = submitting(async (values) => {
      if (read !== null) return;
      const ending = String(values.get("format"));
      const progress = (/** @type {number} */ version) => {
        [read, error] = [version, undefined];
        show();
      };
      progress(0);
      const result = await attempt(collect(entity, FORMATS[ending], matcher(filter), progress, cancel.signal));
      if (cancel.signal.aborted) return;
      [read, error] = [null, result.error];
      if (!result.data) return show();
      save(`${entity.kind}-${entity.id}-events.${ending}`, result.data.file);
      announce(`Exported ${plural(result.data.events, "event")}.`);
      close("");
    });

    function show() {
      const choices = Object.entries(FORMATS).map(([value, { label }], index) =>
        h("label.check", null, h("input", { type: "radio", name: "format", value, checked: index === 0 }), label),
      );
      const actions = [
        h("button", { type: "button", onclick: () => close("") }, "Cancel"),
        h("button.primary", { "aria-disabled": read !== null && "true" }, "Export"),
      ];
      draw(
        h(
          "form.stack",
          { onsubmit },
          h("p", null, `The file has all events ${filter ? "that match the filter" : "that are kept"}, oldest first.`),
          h("fieldset", null, h("legend", null, "Format"), choices),
          read !== null && h("progress", { max: top, value: read, "aria-label": "Events read" }),
          error !== undefined && h("p.notice.bad", { role: "alert" }, explain(error)),
          h("div.actions", null, actions),
        ),
      );
    }
    show();
  });
  cancel.abort();
}

/**
 * @param {Entity} entity
 * @param {Format} format
 * @param {(event: HistoryEvent) => boolean} matches
 * @param {(version: number) => void} progress
 * @param {AbortSignal} signal
 */
async function collect(entity, { type, head, line }, matches, progress, signal) {
  const parts = [new Blob([head])];
  let [events, size] = [0, 0];
  for await (const page of pagesOf(entity, 0, Infinity, signal)) {
    const lines = page.filter(matches).map(line);
    const part = new Blob(lines);
    parts.push(part);
    [events, size] = [events + lines.length, size + part.size];
    if (size > FILE_BYTES_MAX)
      throw new Error(`the file would have over ${bytes(FILE_BYTES_MAX)}; filter the events, or use “berth history”`);
    progress(page.at(-1)?.version ?? 0);
  }
  return { file: new Blob(parts, { type }), events };
}

/**
 * Quotes a cell, and keeps it from being run as a formula by an apostrophe, as the connectors' exports do. A spreadsheet that
 * expects semicolons or tabs ignores the quotes, so a cell may also begin after such a character.
 * @param {string} text
 */
function cell(text) {
  const pieces = text.split(/(?<=[;\t\r\n])/).map((piece) => (FORMULA.test(piece) ? `'${piece}` : piece));
  return `"${pieces.join("").replaceAll('"', '""')}"`;
}

/**
 * JSON has semicolons only in its texts, where they can be escaped. So its content needs no apostrophes, and stays exact.
 * @param {unknown} data
 */
function jsonCell(data) {
  return stringifyJson(data).replace(/;(?=[\s\p{Control}'"]*[=+\-@＝＋－＠])/gu, "\\u003b");
}
