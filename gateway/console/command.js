// The card that runs a command of an entity, with a form made from the command's schema.

import { berth } from "./api.js";
import { RefusedError, UnknownOutcomeError, parseJson, stringifyJson } from "./client/index.js";
import { h, submitting } from "./dom.js";
import { draftOf, formOf, textsOf, valueOf } from "./fields.js";
import { count, shorten } from "./format.js";
import { card, empty, explain, failure, loading, sentence, verbatim } from "./notices.js";
import { attempt } from "./poll.js";
import { current, linkHere } from "./routes.js";

/**
 * @import { JsonSchema, Result } from "./client/index.js"
 * @import { Child } from "./dom.js"
 * @import { Field, Violation } from "./fields.js"
 * @import { Loaded } from "./poll.js"
 * @typedef {{ kind: string, execute(command: string, body: unknown, options: { idempotencyKey?: string }): Promise<Result> }} Target
 * @typedef {{ command: string, isRaw: boolean, texts: Map<string, string>, fault?: string }} Draft
 *   `texts` are those with which the controls begin after a switch between the form and JSON.
 * @typedef {Loaded<Result> & { command: string, body: unknown, violations: Violation[] }} Run
 */

const REPLY_CHARACTERS_MAX = 4000;

/**
 * @param {Pick<import("./entity.js").Subject, "signal" | "draw"> & { entity: Target }} subject
 * @returns {import("./entity.js").Card}
 */
export function commandCard({ entity, signal, draw }, title = "Run a command") {
  /** @type {Loaded<Record<string, JsonSchema>>} */
  let commands = {};
  /** @type {Run | null} */
  let last = null;
  let isRunning = false;
  /** @type {Draft} */
  let draft = { command: "", isRaw: false, texts: new Map() };

  async function load() {
    const described = berth.kinds({ signal }).then((kinds) => kinds.find(({ kind }) => kind === entity.kind));
    commands = await attempt(described.then((kind) => kind?.commands ?? {}));
    draw();
  }

  /** @type {(command: string, body: unknown, idempotencyKey?: string) => Promise<void>} */
  async function run(command, body, idempotencyKey) {
    if (isRunning) return;
    [isRunning, last] = [true, null];
    draw();
    // Leaving the view does not cancel the command, because its retries are what makes it take effect once.
    const outcome = await attempt(entity.execute(command, body, { idempotencyKey }));
    const violations = outcome.error instanceof RefusedError ? (outcome.error.problem.errors ?? []) : [];
    [isRunning, last] = [false, { ...outcome, command, body, violations }];
    draw();
  }

  function view() {
    if (!commands.data) return card(title, null, commands.error ? failure(commands.error, load) : loading("commands"));
    const names = Object.keys(commands.data);
    if (!names.length) return card(title, null, empty("This kind has no commands for clients"));
    // None is chosen at first, because the first by name may well be one like "close".
    const command = names.find((name) => name === current().params.get("command"));
    if (command === undefined) return card(title, null, chooser(names));
    const schema = commands.data[command];
    if (draft.command !== command) draft = { command, isRaw: draft.isRaw, texts: new Map() };
    const { isRaw, texts, fault } = draft;
    const form = formOf(schema, isRaw);
    const shown = last?.command === command ? last : null;

    const onsubmit = submitting((values) => {
      /** @type {Violation[]} */
      const violations = [];
      const body = valueOf(form, (pointer) => String(values.get(`body${pointer}`) ?? ""), violations);
      if (!violations.length) return run(command, body);
      last = { command, body, violations };
      return draw();
    });
    const toggle = (/** @type {Event} */ { currentTarget }) => {
      const values = new FormData(/** @type {HTMLButtonElement} */ (currentTarget).form ?? undefined);
      draft = switched(draft, schema, (pointer) => String(values.get(`body${pointer}`) ?? ""));
      draw();
    };
    const actions = [
      h("button.primary", { "aria-disabled": isRunning && "true", onclick: ignoreRepetition }, `Run ${command}`),
      h("button.quiet", { type: "button", onclick: toggle }, isRaw ? "Use the form" : "Write JSON"),
    ];
    const content = h(
      "form.stack.padded",
      { key: command, onsubmit, onkeydown: ignoreRepetition },
      control(form, shown?.violations ?? [], texts),
      fault && h("p.error", { role: "alert" }, fault),
      h("div.row", null, actions),
    );
    const outcome = h("div.outcome", { role: "status" }, shown && outcomeOf(shown, run));
    return card(title, null, chooser(names, command), content, outcome);
  }

  return { load, view };
}

/**
 * Switches between the form and JSON, with what was typed. If the form cannot show the JSON, that stays.
 * @param {Draft} draft
 * @param {JsonSchema} schema
 * @param {(pointer: string) => string} textOf
 * @returns {Draft}
 */
function switched(draft, schema, textOf) {
  const [{ command, isRaw }, form] = [draft, formOf(schema, false)];
  if (form.control === "json") return { command, isRaw: !isRaw, texts: new Map([["", textOf("")]]) };
  if (!isRaw) return { command, isRaw: true, texts: new Map([["", stringifyJson(draftOf(form, textOf) ?? {}, 2)]]) };
  try {
    const body = textOf("").trim() ? parseJson(textOf("")) : undefined;
    return { command, isRaw: false, texts: new Map(textsOf(form, body)) };
  } catch (error) {
    return {
      ...draft,
      fault: error instanceof SyntaxError ? `This is not valid JSON: ${error.message}` : explain(error),
    };
  }
}

/**
 * A command is often done before the second half of a double click, or before a held Enter key repeats.
 * @param {MouseEvent | KeyboardEvent} event
 */
function ignoreRepetition(event) {
  if (event instanceof KeyboardEvent ? event.repeat && event.key === "Enter" : event.detail > 1) event.preventDefault();
}

/**
 * @param {string[]} names
 * @param {string} [chosen]
 */
function chooser(names, chosen) {
  const links = names.map((command) =>
    h("a.button", { href: linkHere({ command }), "aria-current": command === chosen && "true" }, command),
  );
  return h("nav.row.commands", { "aria-label": "Commands" }, links);
}

/**
 * @param {Field} field
 * @param {Violation[]} violations
 * @param {Map<string, string>} texts
 * @returns {Child}
 */
function control(field, violations, texts) {
  const { pointer, name, hint, isRequired, isNullable } = field;
  const isOptional = !isRequired || isNullable;
  const label = [name, isOptional && h("span.muted", null, " optional")];
  if (field.control === "group") {
    const content = [
      hint && prose(hint),
      field.fields.length > 0 &&
        h(
          "div.fields",
          null,
          field.fields.map((each) => control(each, violations, texts)),
        ),
    ];
    return pointer ? h("fieldset", null, h("legend", null, label), content) : content;
  }
  const faults = violations.filter((violation) => `${violation.pointer}/`.startsWith(`${pointer}/`));
  const id = `body${encodeURIComponent(pointer)}`;
  const props = {
    id,
    name: `body${pointer}`,
    value: texts.get(pointer) ?? field.initial,
    "aria-describedby": `${id}-notes`,
    "aria-required": String(!isOptional),
    "aria-invalid": faults.length > 0 && "true",
  };
  const options = field.choices.map((choice) =>
    h("option", { value: stringifyJson(choice) }, typeof choice === "string" ? choice : stringifyJson(choice)),
  );
  // Numbers are typed as text, because a control of type "number" rounds large integers.
  let input = h("input", { ...props, autocomplete: "off", spellcheck: "false", placeholder: field.control });
  if (field.control === "choice")
    input = h("select", props, h("option", { value: "" }, isOptional ? "Not set" : "Choose"), options);
  if (field.control === "json") input = h("textarea", { ...props, rows: pointer ? 3 : 6, spellcheck: "false" });
  const notes = h(
    "div",
    { id: `${id}-notes` },
    hint && prose(hint),
    faults.map(({ detail }) => h("p.error", null, sentence(detail))),
  );
  return h("div.field", { class: field.control === "json" && "whole" }, h("label", { for: id }, label), input, notes);
}

/**
 * Shows the description of a field, in which backticks enclose code.
 * @param {string} hint
 */
function prose(hint) {
  const parts = hint.split(/`([^`]+)`/).map((part, index) => (index % 2 ? h("code", null, part) : part));
  return h("p.hint", null, parts);
}

/**
 * @param {Run} run
 * @param {(command: string, body: unknown, idempotencyKey: string) => unknown} repeat
 * @returns {Child}
 */
function outcomeOf({ command, body, violations, data, error }, repeat) {
  /** @type {(tone: string, title: string, detail: Child, action?: Child) => Child} */
  const notice = (tone, title, detail, action) =>
    h("div.notice", { class: tone }, h("div", null, h("strong", null, title), h("p.detail", null, detail)), action);
  if (violations.length) {
    const details = violations.map(({ pointer, detail }) => `${pointer.slice(1) || "body"}: ${detail}`);
    return notice("bad", "Not run, because the body is invalid", details.join("\n"));
  }
  if (error instanceof UnknownOutcomeError) {
    const again = h(
      "button",
      { type: "button", onclick: () => repeat(command, body, error.idempotencyKey) },
      "Ask again",
    );
    return notice(
      "warn",
      "The outcome is unknown",
      `The command may have been applied. Asking again cannot apply it twice, but running it again can.\n${explain(error.cause)}`,
      again,
    );
  }
  if (!data) return failure(error);
  if (!data.ok) return notice("warn", `Rejected: ${data.rejected}`, sentence(data.detail));
  return notice(
    "good",
    `Done, at version ${count(data.version)}`,
    data.reply !== null && [
      "Reply ",
      h("code", null, verbatim(shorten(stringifyJson(data.reply), REPLY_CHARACTERS_MAX))),
    ],
  );
}
