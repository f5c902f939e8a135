// The view of the latest commands that failed or were rejected at this gateway. The gateway keeps no bodies.

import { call } from "./api.js";
import { h, render } from "./dom.js";
import { time } from "./format.js";
import { badge, card, empty, heading, progressOf, table, verbatim } from "./notices.js";
import { poll } from "./poll.js";
import { entityLink, link } from "./routes.js";

/**
 * @typedef {object} Command
 * @property {number} atMillis
 * @property {string} entity
 * @property {string} command
 * @property {string} principal
 * @property {string} outcome
 * @property {string | null} reason
 * @property {string[]} fields The places of an invalid body, as JSON Pointers.
 * @property {string} traceId
 *
 * @typedef {{ failed: Command[], rejected: Command[] }} Lists
 */

const POLL_MS = 2000;
const COLUMNS = ["Time", "Entity", "Command", "Caller", "Outcome", "Trace id"];

/** @type {import("./main.js").View} */
export function failuresView({ root, signal }) {
  /** @param {import("./poll.js").Loaded<Lists>} loaded */
  function draw(loaded) {
    const { data } = loaded;
    render(
      root,
      heading("Failures", h("span.facts", null, "The latest commands at this gateway, since its start")),
      progressOf(loaded, "failed commands"),
      data &&
        h(
          "div.stack",
          null,
          list("Failed commands", "bad", data.failed, "Search the logs of gateways and nodes for the trace id."),
          list("Rejected commands", "warn", data.rejected, "A kind, a rule or a limit has refused these."),
        ),
    );
  }

  /** @type {(signal: AbortSignal) => Promise<Lists>} */
  const lists = (signal) => call("failures", { signal });
  poll(signal, POLL_MS, lists, (loaded) => {
    // New rows would move the trace id that the user is copying.
    const selection = getSelection();
    if (!selection || selection.isCollapsed || !root.contains(selection.anchorNode)) draw(loaded);
  });
  draw({});
  return () => {};
}

/**
 * @param {string} title
 * @param {"bad" | "warn"} tone
 * @param {Command[]} commands
 * @param {string} advice
 */
function list(title, tone, commands, advice) {
  const rows = commands.map(({ atMillis, entity, command, principal, outcome, reason, fields, traceId }) =>
    h(
      "tr",
      null,
      h("td", null, time(new Date(atMillis).toISOString())),
      h("td", null, h("a", { href: entityLink(entity) }, verbatim(entity))),
      h("td", null, verbatim(command)),
      h("td", null, principal ? verbatim(principal) : h("span.muted", null, "anonymous")),
      h("td", null, badge(tone, outcome), reason && [" ", verbatim(reason)], fields.map(place)),
      h("td", null, h("a", { href: link(["activity"], { trace: traceId }) }, h("code", null, traceId))),
    ),
  );
  return rows.length ? card(title, advice, table(title, COLUMNS, rows)) : card(title, null, empty("None so far"));
}

/** @param {string} pointer */
function place(pointer) {
  return [" ", h("code", null, verbatim(pointer.slice(1) || "the whole body"))];
}
