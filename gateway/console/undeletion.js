// The button and the dialog that undo the deletion of an entity.

import { call } from "./api.js";
import { announce, dialog, h, submitting } from "./dom.js";
import { explain, verbatim } from "./notices.js";
import { attempt } from "./poll.js";

/**
 * @import { Entity, Update } from "./client/index.js"
 * @import { Child } from "./dom.js"
 * @typedef {{ entity: string, reason: string }} Staying
 * @typedef {{ returning: Record<string, number>, staying: Staying[], next: string | null }} Descendants
 * @typedef {{ stage: "deleted" | "undeleting" | "undeleted", descendants: Descendants }} Undeletion
 */

const EFFECT =
  " returns with its last state, together with the children that its deletion took along. Overdue timers ring at once, and unique values are claimed again.";

/**
 * @param {Entity} entity
 * @param {Update} head
 * @returns {Child}
 */
export function undeleteButton(entity, { exists, version }) {
  const onclick = () => undelete(entity);
  return !exists && version > 0 && h("button", { key: "undelete", type: "button", onclick }, "Undelete…");
}

/** @param {Entity} entity */
async function undelete({ kind, id }) {
  const [name, path] = [`${kind}/${id}`, `undelete/${kind}/${encodeURIComponent(id)}`];
  const stage = await dialog("Undelete this entity?", (draw, close) => confirm(name, path, draw, close));
  if (!stage) return;
  announce(
    stage === "undeleted" ? `Undeleted ${name}.` : `The children of ${name} are returning, and it follows them.`,
  );
  // The button may have left the page.
  document.getElementById("view")?.focus({ preventScroll: true });
}

/**
 * Fills the dialog with what would return, and undeletes once the user has confirmed that.
 * @param {string} name
 * @param {string} path
 * @param {(...content: Child[]) => void} draw
 * @param {(value: string) => void} close
 */
function confirm(name, path, draw, close) {
  /** @type {Undeletion | undefined} */
  let preview;
  /** @type {unknown} */
  let error;
  let isRunning = false;

  const onsubmit = submitting(async () => {
    if (isRunning || !preview) return;
    isRunning = true;
    show();
    const answer = await attempt(/** @type {Promise<Undeletion>} */ (call(path, { method: "POST" })));
    [isRunning, error] = [false, answer.error];
    if (answer.data?.stage === "deleted")
      error = new Error("its kind's code has failed; the owner's log has the cause");
    if (error) show();
    else close(answer.data?.stage ?? "");
  });

  function show() {
    const actions = [
      h("button", { type: "button", autofocus: true, onclick: () => close("") }, "Leave it deleted"),
      h("button", { "aria-disabled": (isRunning || !preview) && "true" }, "Undelete it"),
    ];
    draw(
      h(
        "form.stack",
        { onsubmit },
        h("p", null, h("strong", null, verbatim(name)), EFFECT),
        preview && summaryOf(preview.descendants),
        error !== undefined && h("p.notice.bad", { role: "alert" }, explain(error)),
        h("div.actions", null, actions),
      ),
    );
  }

  show();
  attempt(/** @type {Promise<Undeletion>} */ (call(path))).then((answer) => {
    [preview, error] = [answer.data, answer.error];
    show();
  });
}

/** @param {Descendants} descendants */
function summaryOf({ returning, staying, next }) {
  const count = Object.values(returning).reduce((sum, each) => sum + each, 0);
  if (count + staying.length === 0) return false;
  const scope = next === null ? "Descendants" : `Of the first ${count + staying.length} descendants, those`;
  const hint = staying.length > 0 || next !== null ? " The command berth undelete lists them." : "";
  return h("p", null, `${scope} that return: ${count}. Those that stay deleted: ${staying.length}.${hint}`);
}
