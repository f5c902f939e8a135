// The buttons and dialogs that delete or erase an entity.

import { RefusedError, UnknownOutcomeError } from "./client/index.js";
import { announce, dialog, h, submitting, withValue } from "./dom.js";
import { explain, verbatim } from "./notices.js";
import { attempt } from "./poll.js";
import { undeleteButton } from "./undeletion.js";

/**
 * @import { Entity, Update } from "./client/index.js"
 * @import { Child } from "./dom.js"
 * @typedef {import("./pending.js").Agenda["may"]} May
 * @typedef {"delete" | "erase"} Action
 */

const TEXTS = {
  delete: {
    verb: "Delete",
    done: "Deleted",
    role: "write",
    effect:
      " leaves listings and queries, and its timer stops. Its history stays, so past states can still be read, and an admin can undelete it.",
  },
  erase: {
    verb: "Erase",
    done: "Erased",
    role: "erase",
    effect:
      " loses its state and its whole history, also in the feed and, within about an hour, in the archive. Parked and postponed messages to it are dropped, and its calls are cancelled. Only its id remains.",
  },
};

/**
 * @param {Entity} entity
 * @param {Update & { isErased: boolean }} head
 * @param {May | undefined} may Without it, the gateway's refusal tells the user.
 * @param {boolean} mayHaveChildren
 */
export function removalButtons(entity, head, may, mayHaveChildren) {
  /** @type {(action: Action) => Child} */
  const button = (action) =>
    h(
      "button.risky",
      { key: action, type: "button", onclick: () => remove(entity, action, may, mayHaveChildren) },
      `${TEXTS[action].verb}…`,
    );
  const first = head.exists ? button("delete") : !head.isErased && undeleteButton(entity, head);
  return head.version > 0 && h("div.tools", null, first, button("erase"));
}

/**
 * @param {Entity} entity
 * @param {Action} action
 * @param {May | undefined} may
 * @param {boolean} mayHaveChildren
 */
async function remove(entity, action, may, mayHaveChildren) {
  const { verb, done, role } = TEXTS[action];
  if (may?.[action] === false) {
    await dialog(`You may not ${action} this entity`, (draw, close) => {
      const why = h("p", null, `Your API credential lacks the role ${role} for `, nameOf(entity), ".");
      draw(why, h("div.actions", null, h("button", { type: "button", onclick: () => close("") }, "Close")));
    });
    return;
  }
  const title = mayHaveChildren ? `${verb} this entity and all its children?` : `${verb} this entity?`;
  const outcome = await dialog(title, (draw, close) => confirm(entity, action, may, draw, close));
  if (!outcome) return;
  announce(`${done} ${entity.kind}/${entity.id}.`);
  // The button may have left the page.
  document.getElementById("view")?.focus({ preventScroll: true });
}

/**
 * Fills the dialog, and removes the entity once the user has confirmed that.
 * @param {Entity} entity
 * @param {Action} action
 * @param {May | undefined} may
 * @param {(...content: Child[]) => void} draw
 * @param {(value: string) => void} close
 */
function confirm(entity, action, may, draw, close) {
  const { verb, effect } = TEXTS[action];
  const erase = action === "erase";
  let [typed, isRunning, isBlocked] = ["", false, false];
  /** @type {unknown} */
  let error;
  const isConfirmed = () => !erase || typed.trim() === entity.id.trim();

  const onsubmit = submitting(async (values) => {
    if (isRunning || !isConfirmed()) return;
    // A repetition under the same key cannot remove an entity that has begun anew meanwhile.
    const idempotencyKey = error instanceof UnknownOutcomeError ? error.idempotencyKey : undefined;
    isRunning = true;
    show();
    const options = { erase: erase || undefined, force: values.has("force") || undefined, idempotencyKey };
    ({ error } = await attempt(entity.delete(options)));
    isRunning = false;
    isBlocked ||= error instanceof RefusedError && error.problem.reason === "not-deletable";
    if (error) show();
    else close("done");
  });
  const oninput = withValue((value) => {
    typed = value;
    show();
  });

  function show() {
    const proof = h(
      "div.field",
      null,
      h("label", { for: "erased-id" }, "Type its id to confirm: ", h("code", null, verbatim(entity.id))),
      h("input", { id: "erased-id", autofocus: true, autocomplete: "off", spellcheck: "false", oninput }),
    );
    const actions = [
      h("button", { type: "button", autofocus: !erase, onclick: () => close("") }, "Keep it"),
      h("button.danger", { "aria-disabled": (isRunning || !isConfirmed()) && "true" }, `${verb} it`),
    ];
    draw(
      h(
        "form.stack",
        { onsubmit },
        h("p", null, nameOf(entity), effect),
        erase && [h("p.error", null, h("strong", null, "This cannot be undone.")), proof],
        error !== undefined && h("p.notice.bad", { role: "alert" }, faultOf(error)),
        isBlocked && forcing(may),
        h("div.actions", null, actions),
      ),
    );
  }
  show();
}

/** @param {May | undefined} may */
function forcing(may) {
  if (may?.force === false) return h("p.hint", null, "An API credential with the role admin can force this.");
  const text =
    "Force it, although its kind objects. Work in progress may never finish. This is written to the audit log.";
  return h("label.check", null, h("input", { type: "checkbox", name: "force" }), text);
}

/** @param {unknown} error */
function faultOf(error) {
  return error instanceof UnknownOutcomeError
    ? `It may or may not have happened. Trying again is safe. ${explain(error.cause)}`
    : explain(error);
}

/** @param {Entity} entity */
function nameOf({ kind, id }) {
  return h("strong", null, verbatim(`${kind}/${id}`));
}
