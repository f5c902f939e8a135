// The building blocks that all views share: headings, cards, tables, and the empty, loading and failed states.

import { RefusedError, UnavailableError } from "./client/index.js";
import { h } from "./dom.js";
import { count } from "./format.js";
import { isDenied } from "./poll.js";
import { linkHere, numberParam } from "./routes.js";
import { signIn } from "./sign-in.js";

/** @import { Child, Spec } from "./dom.js" */

/**
 * @param {Child} title
 * @param {Child[]} extras
 */
export function heading(title, ...extras) {
  return h("div.heading", null, h("h1", null, title), extras);
}

/**
 * @param {string} title
 * @param {Child} aside Stands opposite the title.
 * @param {Child[]} content
 */
export function card(title, aside, ...content) {
  const head = h("div.card-head", null, h("h2", null, title), aside && h("div.aside", null, aside));
  return h("section.card", { key: title, "aria-label": title }, head, content);
}

/**
 * @param {"good" | "warn" | "bad" | "plain"} tone
 * @param {string} text
 */
export function badge(tone, text) {
  return h("span.badge", { class: tone }, text);
}

/**
 * Shows text that a user has chosen. Its spaces are kept, and its writing direction does not affect its neighbours.
 * @param {string} text
 */
export function verbatim(text) {
  return h("bdi", null, text);
}

/**
 * On a narrow screen each row becomes a block, in which every cell shows the name of its column.
 * @param {string} label
 * @param {string[]} columns A leading ">" aligns a column of numbers.
 * @param {Spec[]} rows
 */
export function table(label, columns, rows) {
  const names = columns.map((name) => name.replace(/^>/, ""));
  const heads = columns.map((name, index) =>
    h("th", { scope: "col", class: name.startsWith(">") && "number" }, names[index]),
  );
  const labelled = rows.map((row) => {
    const cells = /** @type {Spec[]} */ (row.children.filter(Boolean));
    const children = cells.map((cell, index) => ({
      ...cell,
      props: { ...cell.props, "data-label": names[index] },
      children: [h("div", null, cell.children)],
    }));
    return { ...row, children };
  });
  return h(
    "div.scroll",
    null,
    h("table", { "aria-label": label }, h("thead", null, h("tr", null, heads)), h("tbody", null, labelled)),
  );
}

/**
 * A figure in a `dl.stats`.
 * @param {string} label
 * @param {Child} value
 * @param {Child[]} note
 */
export function stat(label, value, ...note) {
  return h("div.stat", null, h("dt", null, label), h("dd.value", null, value), h("dd.muted", null, note));
}

/**
 * Selects the items of the page that the URL names, and makes the links to its neighbours.
 * @template T
 * @param {T[]} items
 * @param {number} size
 */
export function paged(items, size) {
  const last = Math.max(1, Math.ceil(items.length / size));
  const page = Math.min(Math.max(numberParam("page") ?? 1, 1), last);
  const shown = items.slice((page - 1) * size, page * size);
  const range = `${count((page - 1) * size + 1)}–${count((page - 1) * size + shown.length)} of ${count(items.length)}`;
  const steps = [
    step("Previous", page > 1 && linkHere({ page: page - 1 })),
    step("Next", page < last && linkHere({ page: page + 1 })),
  ];
  return { shown, pager: last > 1 && h("div.card-foot", null, h("span.muted", null, range), steps) };
}

/**
 * A link that looks like a button. Without a target it stays in the tab order, so that reaching an end keeps the focus.
 * @param {string} label
 * @param {string | false} href
 */
export function step(label, href) {
  return h("a.button", { href, role: "link", tabindex: 0, "aria-disabled": !href && "true" }, label);
}

/**
 * @param {string} title
 * @param {Child[]} advice
 */
export function empty(title, ...advice) {
  return h(
    "div.empty",
    { key: "empty" },
    h("p.empty-title", null, title),
    advice.map((line) => line && h("p", null, line)),
  );
}

/** @param {string} why Says what needs the feed. */
export function feedIsOff(why) {
  const advice = [why, " Set ", h("code", null, 'feed.kinds = ["*"]'), " on all nodes."];
  return empty("The feed is switched off", advice);
}

/** @param {string} what */
export function loading(what) {
  return h("div.empty.loading", { key: "loading", role: "status" }, h("p", null, `Loading ${what}…`));
}

/**
 * Explains a failed call in the gateway's own words, which name the remedy.
 * @param {unknown} error
 * @param {() => unknown} [retry] Leave it out if the call is repeated anyway.
 */
export function failure(error, retry) {
  let title = "Something went wrong";
  if (error instanceof UnavailableError) title = "No answer";
  if (error instanceof RefusedError) title = error.problem.title ?? "Refused";
  const action = isDenied(error)
    ? h("button", { type: "button", onclick: signIn }, "Enter credentials")
    : retry && h("button", { type: "button", onclick: retry }, "Try again");
  const text = h("div", null, h("strong", null, title), h("p.detail", null, explain(error)));
  return h("div.notice.bad", { key: "failure", role: "alert" }, text, action);
}

/**
 * Shows the state of a polled call above its content: an error, with a warning if older data is still shown, or a wait.
 * @param {import("./poll.js").Loaded<unknown>} loaded
 * @param {string} what
 */
export function progressOf({ data, error }, what) {
  if (!error) return data === undefined && loading(what);
  return [
    failure(error),
    data !== undefined && h("p.muted.stale", null, "This is the last known state. The console keeps trying."),
  ];
}

/** @param {unknown} error */
export function explain(error) {
  if (error instanceof RefusedError) return sentence(error.problem.detail);
  return sentence(error instanceof Error ? error.message : String(error));
}

/**
 * Capitalizes a message of the gateway, unless it begins with a name such as `admin_auth`.
 * @param {string} text
 */
export function sentence(text) {
  return /^[a-z]+ /.test(text) ? text.charAt(0).toUpperCase() + text.slice(1) : text;
}
