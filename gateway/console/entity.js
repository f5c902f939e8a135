// The view of one entity. It follows the live state, and passes it to the cards for states, events and commands.

import { berth } from "./api.js";
import { commandCard } from "./command.js";
import { h, render } from "./dom.js";
import { count } from "./format.js";
import { badge, empty, explain, failure, loading, verbatim } from "./notices.js";
import { stateCard } from "./past.js";
import { whileVisible } from "./poll.js";
import { link } from "./routes.js";
import { timelineCard } from "./timeline.js";

/**
 * @typedef {object} Subject What the cards share.
 * @property {import("./client/index.js").Entity} entity
 * @property {import("./client/index.js").Update | null} head The newest state; null until the first has arrived.
 * @property {AbortSignal} signal
 * @property {() => void} draw Redraws the view before the next frame.
 * @property {() => void} refresh Has all cards catch up with `head` and the URL.
 * @typedef {{ load: () => unknown, view: () => import("./dom.js").Child }} Card
 */

/** @type {import("./main.js").View} */
export function entityView({ root, signal, access, path: [kind = "", id = ""] }) {
  const back = h("a", { href: link(["entities", kind]) }, verbatim(kind));
  const title = h("h1", null, back, h("span.muted", null, " / "), verbatim(id));
  let entity;
  try {
    entity = berth.entity(kind, id);
  } catch (mistake) {
    render(
      root,
      h("div.heading", null, title),
      h("div.card", null, empty("No entity can have this name", explain(mistake))),
    );
    return () => {};
  }
  /** @type {unknown} */
  let error;
  let isConnected = true;
  let frame = 0;
  /** @type {Subject} */
  const subject = { entity, head: null, signal, draw, refresh };
  const [state, timeline, command] = [stateCard(subject), timelineCard(subject, access), commandCard(subject)];

  function draw() {
    frame ||= requestAnimationFrame(() => {
      frame = 0;
      const { head } = subject;
      const status = head && !error && badges(head, isConnected);
      const cards = h("div.columns.even", null, h("div.stack", null, state.view(), command.view()), timeline.view());
      const waiting = isConnected
        ? loading("the entity")
        : empty("No answer yet", "The gateway or the entity's shard is unavailable. The console keeps trying.");
      render(root, h("div.heading", null, title, status), error ? failure(error) : head ? cards : waiting);
    });
  }

  function refresh() {
    state.load();
    timeline.load();
    draw();
  }

  whileVisible(signal, (visible) => {
    subject.entity.watch(
      (update) => {
        [subject.head, error] = [update, undefined];
        refresh();
      },
      {
        signal: visible,
        onStatus: (connected) => {
          isConnected = connected;
          draw();
        },
        onError: (cause) => {
          error = cause;
          draw();
        },
      },
    );
  });
  command.load();
  draw();
  return refresh;
}

/**
 * @param {import("./client/index.js").Update} head
 * @param {boolean} isConnected
 */
function badges({ exists, version }, isConnected) {
  return [
    exists ? badge("plain", `Version ${count(version)}`) : badge("warn", version ? "Deleted" : "Does not exist yet"),
    isConnected ? badge("good", "Live") : badge("bad", "Reconnecting"),
  ];
}
