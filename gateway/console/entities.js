// The search for entities of one kind, by the beginning of their ids and through an index. The URL has the API's parameters.

import { berth, call, currentCredentials, headersOf } from "./api.js";
import { commandCard } from "./command.js";
import { h, render, submitting, withValue } from "./dom.js";
import { entityTable } from "./entity-table.js";
import { parentKind } from "./family.js";
import { count, plural } from "./format.js";
import { conditionOf, filterable, sortable } from "./indexes.js";
import { sortedKinds } from "./kinds.js";
import { card, empty, failure, heading, loading, step, verbatim } from "./notices.js";
import { attempt, coalesce } from "./poll.js";
import { current, link, linkHere, queryOf } from "./routes.js";
import { viewer, viewerForm, viewerHeader, viewerRefusal } from "./view-as.js";

/**
 * @import { KindDescription, Page } from "./client/index.js"
 * @import { Child } from "./dom.js"
 * @import { Index } from "./indexes.js"
 * @import { Loaded } from "./poll.js"
 */

const PAGE_SIZE = 50;
/** A query may return empty pages before its first match. This many are read before the user is asked to go on. */
const PAGES_MAX = 8;
/** Most results of a query may lack the prefix, so its pages are larger then. */
const SIEVED_PAGE_SIZE = 250;
const OPERATORS = {
  eq: "=",
  ne: "≠",
  lt: "<",
  le: "≤",
  gt: ">",
  ge: "≥",
  prefix: "begins with",
  in: "is one of",
  search: "has words like",
  has: "has the words",
};

/** @type {import("./main.js").View} */
export function entitiesView({ root, signal, path, access }) {
  /** @type {Loaded<KindDescription[]>} */
  let kinds = {};
  /** @type {Loaded<Page>} */
  let page = {};
  /** @type {Index[]} */
  let indexes = [];
  let isSearching = false;
  let shownTo = "";
  /** @type {import("./entity.js").Card | undefined} */
  let creation;
  const kindOf = () => path[0] ?? kinds.data?.[0]?.kind;

  const load = coalesce(signal, 0, async () => {
    isSearching = true;
    // One user's entities must not stand under the name of another.
    if (shownTo !== queryOf(viewer())) [page, shownTo] = [{}, queryOf(viewer())];
    if (!kinds.data) kinds = await attempt(sortedKinds(signal));
    draw();
    const kind = kindOf();
    if (kind === undefined || !kinds.data) return;
    if (!creation && current().params.has("create")) {
      creation = commandCard({ entity: creator(kind, signal), signal, draw }, `New ${kind} with a generated id`);
      void creation.load();
    }
    const declared = attempt(
      /** @type {Promise<{ indexes: Index[] }>} */ (call(`indexes/${encodeURIComponent(kind)}`, { signal })),
    );
    page = await attempt(search(kind, signal));
    indexes = (await declared).data?.indexes ?? [];
    isSearching = false;
    draw();
  });

  function draw() {
    const kind = kindOf();
    if (!kinds.data)
      return render(root, heading("Entities"), kinds.error ? failure(kinds.error, load) : loading("the kinds"));
    if (kind === undefined) {
      const advice = "The nodes serve no kind that your credential may read, or no node has answered yet.";
      return render(root, heading("Entities"), h("div.card", null, empty("No kinds", advice)));
    }
    const links = kinds.data.map((each) =>
      h(
        "a",
        { href: link(["entities", each.kind], viewer()), "aria-current": each.kind === kind && "page" },
        each.kind,
      ),
    );
    const refresh = h("button.quiet", { type: "button", onclick: load }, "Refresh");
    const refused = page.error ? viewerRefusal(page.error, access) || failure(page.error, load) : false;
    const found = refused || (page.data ? results(kind, page.data) : loading("entities"));
    const prefix = parentPrefix(kind);
    const create = !viewer().as && h("a.button", { href: link(["entities", kind], { create: "1", prefix }) }, "New");
    const creating = current().params.has("create") && (prefix === null ? parentless(kind) : creation?.view());
    const content =
      creating ||
      card(
        kind,
        h("div.row", null, create, refresh),
        h("div.filters", null, idForm(kind), queryForm(kind, indexes), access.mayViewAs && viewerForm()),
        h("div.found", { "aria-busy": String(isSearching) }, found),
      );
    render(root, heading("Entities"), h("div.sided", null, h("nav.side", { "aria-label": "Kinds" }, links), content));
  }

  draw();
  void load();
  return load;
}

/**
 * The beginning of a new entity's id. A child takes its parent's id from the search, and the result is null if that has none.
 * @param {string} kind
 */
function parentPrefix(kind) {
  const [segments, depth] = [(current().params.get("prefix") ?? "").split("/"), kind.split(".").length - 1];
  return segments.length > depth ? [...segments.slice(0, depth), ""].join("/") : null;
}

/** @param {string} kind */
function parentless(kind) {
  const parent = parentKind(kind);
  const advice = `Open its ${parent}, follow the link ${kind} under Family, and choose New there.`;
  const parents = h("a", { href: link(["entities", parent]) }, `Show every ${parent}`);
  return h("div.card", null, empty(`A new ${kind} needs a parent`, advice, parents));
}

/**
 * Runs a first command under a generated id, and then shows the new entity.
 * @param {string} kind
 * @param {AbortSignal} signal
 * @returns {import("./command.js").Target}
 */
function creator(kind, signal) {
  return {
    kind,
    async execute(command, body, options) {
      const result = await berth.createEntity(kind, command, body, {
        ...options,
        prefix: parentPrefix(kind) || undefined,
      });
      if (result.ok && result.version > 0 && !signal.aborted) location.hash = link(["entities", kind, result.id]);
      return result;
    },
  };
}

/**
 * The values of "is one of" are typed as a JSON array, or between commas. Numbers and booleans get no quotes, so that the gateway
 * reads them by the field's type.
 * @param {string} operator
 * @param {string} text
 */
function operand(operator, text) {
  if (operator !== "in" || text.trimStart().startsWith("[")) return text;
  const values = text.split(",").map((each) => each.trim());
  const isBare = (/** @type {string} */ value) => /^(-?(0|[1-9]\d*)(\.\d+)?|true|false)$/.test(value);
  return `[${values.map((value) => (isBare(value) ? value : JSON.stringify(value))).join(",")}]`;
}

/**
 * Passes the conditions on as text, because only the gateway knows which type each field has. A query takes no prefix, so
 * that is applied to its results.
 * @param {string} kind
 * @param {AbortSignal} signal
 */
async function search(kind, signal) {
  const { params } = current();
  const [prefix, where, order] = [params.get("prefix") ?? "", params.getAll("where"), params.get("order")];
  const filter = where.length || order ? { where, order, partial: "true" } : { prefix };
  const headers = { ...headersOf(currentCredentials()), ...viewerHeader() };
  const isSieved = prefix !== "" && !("prefix" in filter);
  /** @type {Page} */
  let found = { entities: [], next: params.get("cursor") };
  for (let read = 0; read < PAGES_MAX; read++) {
    const limit = isSieved ? SIEVED_PAGE_SIZE : PAGE_SIZE;
    const query = queryOf({ ...filter, cursor: found.next, limit, include: "state" });
    /** @type {Page} */
    const page = await call(`v1/entities/${encodeURIComponent(kind)}?${query}`, { signal, headers });
    found = { ...page, entities: [...found.entities, ...page.entities.filter(({ id }) => id.startsWith(prefix))] };
    if (found.entities.length >= (isSieved ? PAGE_SIZE : 1) || !found.next) break;
  }
  return found;
}

/**
 * Links to the first page of the current search, with some of its parts changed.
 * @param {string} kind
 * @param {import("./routes.js").Params} changes
 */
function searchLink(kind, changes) {
  const { params } = current();
  const kept = { prefix: params.get("prefix"), where: params.getAll("where"), order: params.get("order") };
  return link(["entities", kind], { ...kept, ...viewer(), ...changes });
}

/** @param {string} kind */
function idForm(kind) {
  const onsubmit = submitting((values, submitter) => {
    const id = String(values.get("id"));
    const opens = submitter?.getAttribute("name") === "open";
    if (opens && !id) document.getElementById("search-id")?.focus();
    else location.hash = opens ? link(["entities", kind, id]) : searchLink(kind, { prefix: id });
  });
  const value = current().params.get("prefix") ?? "";
  return h(
    "form.row",
    { onsubmit, role: "search" },
    h("input.grow", {
      id: "search-id",
      name: "id",
      value,
      "aria-label": "Id or its beginning",
      placeholder: "Id or its beginning",
      spellcheck: "false",
    }),
    h("button.primary", null, "Search"),
    !viewer().as &&
      h("button", { name: "open", title: "Opens this id, even if the entity does not exist yet" }, "Open"),
  );
}

/**
 * @param {string} kind
 * @param {Index[]} indexes
 * @returns {Child}
 */
function queryForm(kind, indexes) {
  const { params } = current();
  const [where, order] = [params.getAll("where"), params.get("order") ?? ""];
  // The order stays only if an index still has it. The id counts as it is typed, even if it was not searched for yet.
  /** @type {(conditions: string[], sorted?: string, prefix?: string | null) => string} */
  const to = (conditions, sorted = order, prefix = params.get("prefix")) => {
    const isServed = sortable(indexes, conditions).includes(sorted.replace(/^-/, ""));
    return searchLink(kind, { prefix, where: conditions, order: isServed ? sorted : null });
  };
  const typedId = () => /** @type {HTMLInputElement} */ (document.getElementById("search-id")).value;
  const chips = where.map((condition, index) => chip(condition, to(where.toSpliced(index, 1))));
  const applied = chips.length > 0 && h("div.row", null, chips);
  if (!indexes.length) return applied;

  const fields = filterable(indexes, where).map((field) => h("option", { key: field, value: field }, field));
  const operators = Object.entries(OPERATORS).map(([value, text]) => h("option", { value }, text));
  const orders = sortable(indexes, where).flatMap((field) => [
    h("option", { key: field, value: field }, `${field}, ascending`),
    h("option", { key: `-${field}`, value: `-${field}` }, `${field}, descending`),
  ]);
  const onsubmit = submitting((values) => {
    const [operator, text] = [String(values.get("operator")), String(values.get("value"))];
    const added = text === "" ? [] : [`${values.get("field")}:${operator}:${operand(operator, text)}`];
    location.hash = to([...new Set([...where, ...added])], order, typedId());
  });
  const onchange = withValue((sorted) => (location.hash = to(where, sorted, typedId())));
  const unsorted = h("option", { value: "" }, where.length ? "Order of the index" : "Order of the ids");
  const form = h(
    "form.row",
    { onsubmit, "aria-label": "Search by index" },
    fields.length > 0 && [
      h("select", { name: "field", "aria-label": "Field" }, fields),
      h("select", { name: "operator", "aria-label": "Operator" }, operators),
      h("input.grow", { name: "value", "aria-label": "Value", placeholder: "Value", spellcheck: "false" }),
      h("button", null, "Filter"),
    ],
    orders.length > 0 && h("select", { "aria-label": "Order", value: order, onchange }, unsorted, orders),
  );
  const isBuilding = indexes.some(({ ready }) => !ready);
  return [form, applied, isBuilding && h("p.row.hint", null, "An index is still being built, and is not offered yet.")];
}

/**
 * @param {string} condition
 * @param {string} href Leads to the search without it.
 */
function chip(condition, href) {
  const { field, operator, value } = conditionOf(condition);
  const symbol = Object.entries(OPERATORS).find(([name]) => name === operator)?.[1];
  const text = symbol ? `${field} ${symbol} ${value}` : condition;
  return h("a.chip", { href, "aria-label": `Remove the condition ${text}` }, verbatim(text), " ×");
}

/**
 * @param {string} kind
 * @param {Page} page
 * @returns {Child}
 */
function results(kind, { entities, next, unreadable }) {
  const { params } = current();
  if (!entities.length && !next && !unreadable) {
    return params.size
      ? empty("Nothing matches", h("a", { href: link(["entities", kind], viewer()) }, `Show every ${kind}`))
      : empty(
          `No ${kind} exists yet`,
          "An entity begins with its first command. Type an id above and choose Open to run one.",
        );
  }
  const summary = [
    plural(entities.length, "entity", "entities"),
    next && " on this page",
    unreadable ? `; ${count(unreadable)} may be missing, because the index cannot hold them` : null,
  ];
  const steps = (next || params.has("cursor")) && [
    step("First page", params.has("cursor") && linkHere({ cursor: null })),
    step("Next", next !== null && linkHere({ cursor: next })),
  ];
  return [
    entities.length
      ? entityTable(kind, entities, !viewer().as)
      : empty("No match so far", next && "Next searches further."),
    h("div.card-foot", null, h("span.muted", { role: "status" }, summary), steps),
  ];
}
