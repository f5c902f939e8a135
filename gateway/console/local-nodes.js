// The buttons that add, drain, kill and start the nodes of a one-process cluster. Other clusters have none.

import { call } from "./api.js";
import { announce, dialog, h } from "./dom.js";
import { failure } from "./notices.js";
import { attempt } from "./poll.js";

/**
 * @import { LocalNode } from "./cluster-model.js"
 * @import { Child } from "./dom.js"
 * @typedef {"drain" | "kill" | "start"} Action
 * @typedef {object} Controls
 * @property {Child} add
 * @property {Child} refusal Explains the last change, if it has failed.
 * @property {(address: string) => Child} buttonsOf
 * @property {(address: string) => LocalNode["state"] | undefined} stateOf
 */

/** @type {Record<LocalNode["state"], Action[]>} */
const ACTIONS = { running: ["drain", "kill"], draining: ["kill"], killed: ["start"], failed: ["start"] };
const TEXTS = {
  drain: { label: "Drain", title: "Hand off its shards, and then remove it", done: "is handing off its shards" },
  kill: { label: "Kill", title: "End it abruptly, without a hand-off", done: "is killed" },
  start: { label: "Start", title: "Start it again with its data", done: "has started" },
};
/** For this long, the answer to a change may be newer than the polled overview. */
const ANSWER_COUNTS_MS = 1500;

/**
 * Returns the function that describes the controls for the polled nodes. They keep their state between redraws.
 * @param {() => void} draw
 * @param {boolean} mayChange Without this right, there are no buttons.
 * @returns {(polled: LocalNode[] | undefined) => Controls}
 */
export function nodeControls(draw, mayChange) {
  let isBusy = false;
  /** @type {unknown} */
  let error;
  /** @type {{ node: LocalNode, at: number } | undefined} */
  let answer;

  /**
   * @param {string} path
   * @param {string} done
   */
  async function change(path, done) {
    if (isBusy) return;
    [isBusy, error] = [true, undefined];
    draw();

    const result = await attempt(/** @type {Promise<LocalNode>} */ (call(`local/nodes${path}`, { method: "POST" })));
    [isBusy, error] = [false, result.error];
    if (result.data) {
      answer = { node: result.data, at: performance.now() };
      announce(`${result.data.name} ${done}.`);
    }
    draw();
  }

  /**
   * The button for a kill turns into that for a start, so that the keyboard's focus stays.
   * @param {LocalNode} node
   * @param {Action} action
   */
  function button({ name }, action) {
    const { label, title, done } = TEXTS[action];
    const act = async () => (action !== "drain" || (await confirmDrain(name))) && change(`/${name}/${action}`, done);
    const props = {
      key: action === "drain" ? "drain" : "power",
      type: "button",
      class: action === "kill" && "risky",
      title,
      "aria-label": `${label} ${name}`,
      "aria-disabled": isBusy && "true",
      // The second click of a double click would undo the first.
      onclick: (/** @type {MouseEvent} */ event) => event.detail < 2 && act(),
    };
    return h("button", props, label);
  }

  return (polled) => {
    const nodes = new Map(polled?.map((node) => [node.address, node]));
    if (answer && performance.now() - answer.at < ANSWER_COUNTS_MS) nodes.set(answer.node.address, answer.node);

    const add = {
      type: "button",
      "aria-disabled": isBusy && "true",
      // A double click adds one node.
      onclick: (/** @type {MouseEvent} */ event) => event.detail < 2 && change("", "has started"),
    };
    return {
      add: polled && mayChange && h("button.small", add, "Add a node"),
      refusal: error !== undefined && failure(error),
      stateOf: (address) => nodes.get(address)?.state,
      buttonsOf(address) {
        const node = mayChange && nodes.get(address);
        if (!node) return null;
        const buttons = ACTIONS[node.state].map((action) => button(node, action));
        return [node.error && h("p.hint.error", null, node.error), h("div.node-actions", null, buttons)];
      },
    };
  };
}

/** @param {string} name */
function confirmDrain(name) {
  return dialog(`Drain ${name}?`, (draw, close) => {
    const actions = [
      h("button", { type: "button", autofocus: true, onclick: () => close("") }, "Keep it"),
      h("button.danger", { type: "button", onclick: () => close("yes") }, "Drain it"),
    ];
    const effect = "It hands its shards to the other nodes. Then the node and its folder are removed for good.";
    draw(h("div.stack", null, h("p", null, effect), h("div.actions", null, actions)));
  });
}
