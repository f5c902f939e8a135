// The view of a runbook, which is a page of the manual that the gateway has embedded.

import { h, render } from "./dom.js";
import { fromMarkdown } from "./markdown.js";
import { empty, failure, heading, loading } from "./notices.js";
import { attempt } from "./poll.js";
import { current, runbookLink } from "./routes.js";

/** A page that only links to its new place. */
const MOVED = /^# This page has moved\s.*?\]\((.+?)\)/s;

/** @type {import("./main.js").View} */
export function runbookView({ root, signal, path: [name = "runbooks"] }) {
  const showSection = () => document.getElementById(current().params.get("section") ?? "")?.scrollIntoView();

  async function load() {
    render(root, heading("Runbook"), loading("the runbook"));
    const { data: text, error } = await attempt(fetchPage(name, signal));
    if (signal.aborted) return;
    if (error) return render(root, heading("Runbook"), failure(error, load));
    if (!text) return render(root, heading("Runbook"), h("div.card", null, empty("This gateway has no such runbook")));

    const [, moved] = MOVED.exec(text) ?? [];
    if (moved) return location.replace(runbookLink(moved));
    const source = h("p.muted", null, `From shared/manual/operate/${name}.md`);
    render(root, h("article.card.runbook", null, fromMarkdown(text, linkFrom(name)), source));
    showSection();
  }

  void load();
  return showSection;
}

/**
 * The result is empty if there is no such page.
 * @param {string} name
 * @param {AbortSignal} signal
 */
async function fetchPage(name, signal) {
  const response = await fetch(`runbooks/${encodeURIComponent(name)}.md`, { signal });
  if (response.status === 404) return "";
  if (!response.ok) throw new Error(`the answer has the status ${response.status}`);
  return response.text();
}

/**
 * Only the pages of the same folder are embedded. The links to others name the file instead.
 * @param {string} name The page that has the links.
 * @returns {import("./markdown.js").Linker}
 */
function linkFrom(name) {
  return (target, label) => {
    if (target.startsWith("https://")) return h("a", { href: target, target: "_blank", rel: "noreferrer" }, label);
    if (!target.includes("/"))
      return h("a", { href: runbookLink(target.startsWith("#") ? name + target : target) }, label);
    const { pathname } = new URL(target, "file:///shared/manual/operate/");
    return h("abbr", { title: `In the repository: ${pathname.slice(1)}` }, label);
  };
}
