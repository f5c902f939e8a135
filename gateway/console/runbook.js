// The view of a runbook, which is a page of the manual that the gateway has embedded.

import { h, render } from "./dom.js";
import { empty, failure, heading, loading, table } from "./notices.js";
import { attempt } from "./poll.js";
import { current, runbookLink } from "./routes.js";

/**
 * The gateway has read the Markdown, and sends a tree. Its `elements.rs` describes the nodes.
 * @import { Child } from "./dom.js"
 * @typedef {{ tag: string, children: Part[], id?: string, start?: number, target?: string }} Branch
 * @typedef {Branch | string} Part
 */

/** The anchor of the title of a page that only links to its new place. */
const MOVED = "this-page-has-moved";

/** @type {import("./main.js").View} */
export function runbookView({ root, signal, path: [name = "runbooks"] }) {
  const showSection = () => document.getElementById(current().params.get("section") ?? "")?.scrollIntoView();

  async function load() {
    render(root, heading("Runbook"), loading("the runbook"));
    const { data: page, error } = await attempt(fetchPage(name, signal));
    if (signal.aborted) return;
    if (error) return render(root, heading("Runbook"), failure(error, load));
    if (!page) {
      const index = h("a", { href: runbookLink("runbooks") }, "See all runbooks");
      return render(root, heading("Runbook"), h("div.card", null, empty("This gateway has no such runbook", index)));
    }

    const [title, pointer] = page;
    const moved = title?.id === MOVED && pointer?.children.filter(isBranch).find((part) => part.target)?.target;
    if (moved) return location.replace(runbookLink(moved));
    const source = h("p.muted", null, `From shared/manual/operate/${name}.md`);
    const content = page.map((part) => describe(part, name));
    render(root, h("article.card.runbook", null, content, source));
    showSection();
  }

  void load();
  return showSection;
}

/**
 * The result is null if there is no such page.
 * @param {string} name
 * @param {AbortSignal} signal
 * @returns {Promise<Branch[] | null>}
 */
async function fetchPage(name, signal) {
  const response = await fetch(`runbooks/${encodeURIComponent(name)}.json`, { signal });
  if (response.status === 404) return null;
  if (!response.ok) throw new Error(`the answer has the status ${response.status}`);
  return response.json();
}

/**
 * @param {Part} part
 * @param {string} name The page that has it.
 * @returns {Child}
 */
function describe(part, name) {
  if (!isBranch(part)) return part;
  const { tag, id, start, target } = part;
  const inside = (/** @type {Branch} */ branch) => branch.children.map((child) => describe(child, name));

  if (tag === "table") {
    const [head, ...body] = part.children.filter(isBranch);
    const columns = head?.children.map(String) ?? [];
    const rows = body.map((row) => h("tr", null, ...inside(row)));
    return table(columns.join(", "), columns, rows);
  }
  if (target !== undefined) return linkTo(target, inside(part), name);
  return h(tag, { id, start, tabindex: tag === "pre" ? 0 : null }, inside(part));
}

/** @param {Part} part */
function isBranch(part) {
  return typeof part !== "string";
}

/**
 * Only the pages of the same folder are embedded. The links to others name the file instead.
 * @param {string} target
 * @param {Child} label
 * @param {string} name The page that has the link.
 */
function linkTo(target, label, name) {
  if (target.startsWith("https://")) return h("a", { href: target, target: "_blank", rel: "noreferrer" }, label);
  if (!target.includes("/"))
    return h("a", { href: runbookLink(target.startsWith("#") ? name + target : target) }, label);
  const { pathname } = new URL(target, "file:///shared/manual/operate/");
  return h("abbr", { title: `In the repository: ${pathname.slice(1)}` }, label);
}
