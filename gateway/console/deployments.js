// The card with the deployments that the cluster keeps. An administrator can roll back to one.

import { call } from "./api.js";
import { RefusedError } from "./client/index.js";
import { dialog, h } from "./dom.js";
import { shorten, some, time } from "./format.js";
import { badge, card, explain, table, verbatim } from "./notices.js";
import { attempt } from "./poll.js";

/**
 * @typedef {object} Kept
 * @property {number} number
 * @property {string} time
 * @property {string | null} principal
 * @property {string | null} message
 * @property {number | null} restores
 * @property {string[]} migratedSince
 * @typedef {{ kind: string | null, text: string, warning: boolean, accept: string | null }} Change
 * @typedef {{ tried: number, total: number }} Trial
 * @typedef {{ tone: "good" | "warn", lines: string[] }} Outcome
 */

const MESSAGE_CHARACTERS_MAX = 200;
/** The gateway waits for a round of the trial, and then for all shards. */
const ROUND_DEADLINE_MS = 60_000;

/**
 * Keeps the list and the outcome of the last rollback, and calls `draw` when they change.
 * @param {AbortSignal} signal
 * @param {boolean} mayRollBack
 * @param {() => unknown} draw
 */
export function deploymentHistory(signal, mayRollBack, draw) {
  /** @type {Kept[]} */
  let kept = [];
  /** @type {Outcome | null} */
  let outcome = null;
  let isBusy = false;

  /** @param {Trial} trial */
  function showTrial({ tried, total }) {
    isBusy = true;
    outcome = { tone: "good", lines: [`Trying the files on stored entities: ${tried} of ${Math.max(total, tried)}.`] };
    if (!signal.aborted) draw();
  }

  /** @param {number} number */
  async function rollBack(number) {
    if (isBusy) return;
    const { data, error } = await attempt(rollback(number, [["dryRun", "true"]], showTrial, signal));
    if (isBusy && !signal.aborted) {
      isBusy = false;
      outcome = null;
      draw();
    }
    const warnings = data?.changes.filter(({ warning }) => warning) ?? [];
    const accepted = warnings.flatMap(({ accept }) => accept ?? []);
    // A second click may have opened the dialog meanwhile.
    if (signal.aborted || document.querySelector("dialog[open]")) return;
    if (data && !(await confirmRollback(number, warnings))) return;

    isBusy = true;
    draw();
    outcome = data
      ? await send(number, accepted, showTrial)
      : { tone: "warn", lines: [`Nothing was changed. ${explain(error)}`] };
    isBusy = false;
    draw();
    document.getElementById("rolled-back")?.focus();
  }

  return {
    /** Loads the list unless it begins with this deployment. A failure is retried with the next call. */
    async follow(/** @type {number | undefined} */ present) {
      if (present === kept[0]?.number) return;
      const { data } = await attempt(/** @type {Promise<{ deployments: Kept[] }>} */ (call("deployments", { signal })));
      kept = data?.deployments ?? kept;
      if (!signal.aborted) draw();
    },

    card() {
      if (kept.length === 0) return null;
      const rows = kept.map((deployment, place) => {
        const { number } = deployment;
        const label = `Roll back to deployment ${number}`;
        const props = { type: "button", "aria-label": label, disabled: isBusy, onclick: () => rollBack(number) };
        return rowOf(deployment, place === 0, mayRollBack && h("button", props, "Roll back"));
      });
      const lines = outcome?.lines.map((line) => h("p", null, verbatim(line)));
      const result = outcome && h("div.notice", { class: outcome.tone }, h("div", null, lines));
      return [
        h("div", { id: "rolled-back", role: "status", tabindex: -1 }, result),
        card("History", null, table("History", [">Deployment", "Time", "By", "Message", "Status"], rows)),
      ];
    },
  };
}

/**
 * @param {Kept} deployment
 * @param {boolean} isServing
 * @param {ReturnType<typeof h> | false} button
 */
function rowOf({ number, time: made, principal, message, restores, migratedSince }, isServing, button) {
  let action = button;
  if (migratedSince.length > 0) action = badge("plain", `No return: ${some(migratedSince)} migrated`);
  if (isServing) action = badge("good", "Serving");
  const about = [message, restores === null ? null : `(the files of ${restores})`].filter(Boolean).join(" ");
  return h(
    "tr",
    { key: number },
    h("th.number", { scope: "row" }, number),
    h("td.muted", null, time(made)),
    h("td", null, verbatim(principal ?? "")),
    h("td.wide", null, verbatim(shorten(about, MESSAGE_CHARACTERS_MAX))),
    h("td", null, action),
  );
}

/**
 * Repeats the call for each round of the trial.
 * @param {number} number
 * @param {string[][]} parameters
 * @param {(trial: Trial) => void} onRound
 * @param {AbortSignal} [signal]
 * @returns {Promise<{ changes: Change[] }>}
 */
async function rollback(number, parameters, onRound, signal) {
  const path = `rollback/${number}?${new URLSearchParams([["trial", "all"], ...parameters])}`;
  let body = "null";
  for (;;) {
    /** @type {{ changes: Change[], trial?: Trial }} */
    const answer = await call(path, { method: "POST", body, signal }, ROUND_DEADLINE_MS);
    if (!answer.trial) return answer;
    onRound(answer.trial);
    body = JSON.stringify(answer.trial);
  }
}

/** @param {Change} change */
function lineOf({ kind, text }) {
  return kind === null ? text : `${kind}: ${text}`;
}

/**
 * @param {number} number
 * @param {string[]} accepted
 * @param {(trial: Trial) => void} onRound
 * @returns {Promise<Outcome>}
 */
async function send(number, accepted, onRound) {
  const parameters = accepted.map((name) => ["accept", name]);
  const { data, error } = await attempt(rollback(number, parameters, onRound));
  if (data) {
    const lines = data.changes.filter(({ warning }) => warning).map(lineOf);
    return { tone: lines.length > 0 ? "warn" : "good", lines: [`The files of deployment ${number} serve.`, ...lines] };
  }
  const isRefused = error instanceof RefusedError && error.status < 500;
  const what = isRefused ? "Nothing was changed." : "The rollback may or may not have happened.";
  return { tone: "warn", lines: [`${what} ${explain(error)}`] };
}

/**
 * @param {number} number
 * @param {Change[]} warnings
 */
function confirmRollback(number, warnings) {
  const lines = warnings.map((change) =>
    h("li", null, change.accept ? h("strong", null, "Cannot be undone: ") : null, verbatim(lineOf(change))),
  );
  const action = warnings.some(({ accept }) => accept) ? "Accept and roll back" : "Roll back";

  return dialog(`Roll back to deployment ${number}?`, (draw, close) => {
    draw(
      h("p", null, "Its files become a new deployment. Later kinds and commands go away."),
      h("ul", null, lines),
      h(
        "div.actions",
        null,
        h("button", { type: "button", autofocus: true, onclick: () => close("") }, "Cancel"),
        h("button.danger", { type: "button", onclick: () => close("yes") }, action),
      ),
    );
  });
}
