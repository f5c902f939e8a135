// The card with an entity's ancestors and children. A dot in a kind's name gives it a parent.

import { berth } from "./api.js";
import { h } from "./dom.js";
import { card, explain, verbatim } from "./notices.js";
import { attempt, poll } from "./poll.js";
import { link } from "./routes.js";

/**
 * @import { Page } from "./client/index.js"
 * @import { Child } from "./dom.js"
 * @import { Loaded } from "./poll.js"
 * @typedef {{ kind: string, id: string }} Key
 */

/** The children that the card names, for each kind. */
const CHILDREN_MAX = 8;
const POLL_MS = 5000;

/**
 * Returns "" for a kind without a parent.
 * @param {string} kind
 */
export function parentKind(kind) {
  return kind.split(".").slice(0, -1).join(".");
}

/**
 * @param {Pick<import("./entity.js").Subject, "entity" | "signal" | "draw">} subject
 * @returns {{ view: () => Child, mayHaveChildren: () => boolean }}
 */
export function familyCard({ entity: { kind, id }, signal, draw }) {
  const prefix = `${id}/`;
  /** @type {string[] | undefined} */
  let childKinds;
  /** @type {Loaded<(Loaded<Page> & { kind: string })[]>} */
  let children = {};

  /** @param {AbortSignal} visible */
  async function load(visible) {
    childKinds ??= (await berth.kinds({ signal: visible }))
      .map((each) => each.kind)
      .filter((each) => parentKind(each) === kind);
    const query = { prefix, limit: CHILDREN_MAX, signal: visible };
    return Promise.all(childKinds.map(async (each) => ({ kind: each, ...(await attempt(berth.query(each, query))) })));
  }

  // A root with a slash in its id has no children: that prefix belongs to another family.
  if (parentKind(kind) || !id.includes("/")) {
    poll(signal, POLL_MS, load, (loaded) => {
      children = loaded;
      draw();
    });
  }

  function view() {
    const above = ancestorsOf({ kind, id }).map((each, index, all) =>
      line(index === all.length - 1 ? "Parent" : "Ancestor", keyLink(each, `${each.kind}/${each.id}`)),
    );
    const below = (children.data ?? []).map((each) =>
      line(h("a", { href: link(["entities", each.kind], { prefix }) }, each.kind), childLinks(each, prefix)),
    );
    return above.length + below.length > 0 && card("Family", null, h("ul.lines.family", null, above, below));
  }

  return { view, mayHaveChildren: () => Boolean(childKinds?.length) };
}

/**
 * Lists the entities above a child, the root first.
 * @param {Key} key
 */
function ancestorsOf({ kind, id }) {
  const [names, segments] = [kind.split("."), id.split("/")];
  return names
    .slice(1)
    .map((_, index) => ({ kind: names.slice(0, index + 1).join("."), id: segments.slice(0, index + 1).join("/") }));
}

/**
 * @param {Loaded<Page> & { kind: string }} children
 * @param {string} prefix
 * @returns {Child}
 */
function childLinks({ kind, data, error }, prefix) {
  if (!data) return h("span.error", null, explain(error));
  if (!data.entities.length && !data.next) return h("span.muted", null, "None");
  return [
    data.entities.map(({ id }) => keyLink({ kind, id }, id.slice(prefix.length))),
    data.next && h("a", { href: link(["entities", kind], { prefix }), "aria-label": `All of ${kind}` }, "and more"),
  ];
}

/**
 * @param {Key} key
 * @param {string} text
 */
function keyLink({ kind, id }, text) {
  return h("a.chip", { key: id, href: link(["entities", kind, id]) }, verbatim(text));
}

/**
 * @param {Child} label
 * @param {Child} content
 */
function line(label, content) {
  return h("li", null, h("span.relation", null, label), h("span.row", null, content));
}
