// The table of entities, with a column for each field of their states.

import { isObject } from "./diff.js";
import { h } from "./dom.js";
import { count, shorten } from "./format.js";
import { keyText, preview } from "./json.js";
import { table, verbatim } from "./notices.js";
import { link } from "./routes.js";

/** Further fields share the last column. A state that is a map may have any number of them. */
const FIELDS_MAX = 12;
const CELL_CHARACTERS_MAX = 60;
const NAME_CHARACTERS_MAX = 40;

/**
 * @param {string} kind
 * @param {import("./client/index.js").Listed[]} entities
 * @param {boolean} hasLinks
 */
export function entityTable(kind, entities, hasLinks) {
  const named = new Set(entities.flatMap(({ state }) => (isObject(state) ? Object.keys(state) : [])));
  const fields = [...named].slice(0, FIELDS_MAX);
  const hasRest = named.size > fields.length || entities.some(({ state }) => !isObject(state));
  const rows = entities.map(({ id, version, state }) =>
    h(
      "tr",
      { key: id },
      h(
        "th.id",
        { scope: "row" },
        hasLinks ? h("a", { href: link(["entities", kind, id]) }, verbatim(id)) : verbatim(id),
      ),
      h("td.number", null, count(version)),
      ...fields.map((field) =>
        h(
          "td.value",
          null,
          isObject(state) && Object.hasOwn(state, field) && preview(state[field], CELL_CHARACTERS_MAX),
        ),
      ),
      hasRest && h("td.wide", null, rest(state, fields)),
    ),
  );
  const names = fields.map((field) => shorten(keyText(field), NAME_CHARACTERS_MAX));
  const last = hasRest ? [fields.length ? "Rest of the state" : "State"] : [];
  const { props, ...scroller } = table("Entities", ["Id", ">Version", ...names, ...last], rows);
  // The keyboard must be able to scroll to the last column.
  return { ...scroller, props: { ...props, tabindex: 0, role: "group", "aria-label": "Found entities" } };
}

/**
 * @param {unknown} state
 * @param {string[]} shown
 */
function rest(state, shown) {
  if (state === undefined) return h("span.muted", null, "The state cannot be read.");
  if (!isObject(state)) return preview(state);
  return preview(Object.fromEntries(Object.entries(state).filter(([field]) => !shown.includes(field))));
}
