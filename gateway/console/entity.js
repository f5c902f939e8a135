// The view of one entity. It follows the live state, and passes it to the cards for states, events and commands.

import { berth } from "./api.js";
import { commandCard } from "./command.js";
import { h, render } from "./dom.js";
import { count } from "./format.js";
import { badge, empty, failure, loading, verbatim } from "./notices.js";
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
export function entityView({ root, signal, path: [kind = "", id = ""] }) {
  const title = h("h1", null, h("a", { href: link(["entities", kind]) }, verbatim(kind)), h("span.muted", null, " / "), verbatim(id));
  if (id === "." || id === "..") {
    const advice = "Browsers remove “.” and “..” from paths, even if they are escaped. Use gRPC, or curl with --path-as-is.";
    render(root, h("div.heading", null, title), h("div.card", null, empty("This id cannot be opened in a browser", advice)));
    return () => {};
  }
  /** @type {unknown} */
  let error;
  let isConnected = true;
  let frame = 0;
  /** @type {Subject} */
  const subject = { entity: berth.entity(kind, id), head: null, signal, draw, refresh };
  const [state, timeline, command] = [stateCard(subject), timelineCard(subject), commandCard(subject)];

  function draw() {
    frame ||= requestAnimationFrame(() => {
      frame = 0;
      const { head } = subject;
      const status = head && !error && [
        head.exists ? badge("plain", `Version ${count(head.version)}`) : badge("warn", head.version ? "Deleted" : "Does not exist yet"),
        isConnected ? badge("good", "Live") : badge("bad", "Reconnecting"),
      ];
      const cards = h("div.columns.even", null, h("div.stack", null, state.view(), command.view()), timeline.view());
      const waiting = isConnected ? loading("the entity") : empty("No answer yet", "The console keeps trying to reach the gateway.");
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
