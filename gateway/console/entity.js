// The view of one entity. It follows the live state, and passes it to its cards.

import { berth } from "./api.js";
import { chainCard } from "./chain.js";
import { commandCard } from "./command.js";
import { h, render } from "./dom.js";
import { familyCard } from "./family.js";
import { count } from "./format.js";
import { present } from "./history.js";
import { badge, empty, explain, failure, loading, verbatim } from "./notices.js";
import { stateCard } from "./past.js";
import { fetchPending, pendingCard } from "./pending.js";
import { followPlacement } from "./placement.js";
import { attempt, poll, whileVisible } from "./poll.js";
import { removalButtons } from "./removal.js";
import { link, numberParam } from "./routes.js";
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

/** Each poll makes every node search its messages. */
const PENDING_POLL_MS = 3000;

/** @type {import("./main.js").View} */
export function entityView(context) {
  const [kind = "", id = ""] = context.path;
  const back = h("a", { href: link(["entities", kind]) }, verbatim(kind));
  const title = h("h1", null, back, h("span.muted", null, " / "), verbatim(id));
  let entity;
  try {
    entity = berth.entity(kind, id);
  } catch (mistake) {
    render(
      context.root,
      h("div.heading", null, title),
      h("div.card", null, empty("No entity can have this name", explain(mistake))),
    );
    return () => {};
  }
  return follow(context, entity, title);
}

/**
 * @param {import("./main.js").Context} context
 * @param {import("./client/index.js").Entity} entity
 * @param {import("./dom.js").Child} title
 */
function follow({ root, signal, access }, entity, title) {
  const key = `${entity.kind}/${entity.id}`;
  /** @type {unknown} */
  let error;
  let isConnected = true;
  let frame = 0;
  /** @type {import("./poll.js").Loaded<import("./pending.js").Agenda>} */
  let agenda = {};
  /** @type {Subject} */
  const subject = { entity, head: null, signal, draw, refresh };
  const [state, timeline] = [stateCard(subject), timelineCard(subject, access)];
  const [command, chain] = [commandCard(subject), chainCard(subject, access)];
  const family = familyCard(subject);
  const erasure = followErasure(subject);
  const placementLine = followPlacement(key, signal, draw);

  function cards() {
    if (numberParam("chain") !== null) return chain.view();
    const left = h("div.stack", null, family.view(), state.view(), pendingCard(agenda, key), command.view());
    return h("div.columns.even", null, left, timeline.view());
  }

  function draw() {
    frame ||= requestAnimationFrame(() => {
      frame = 0;
      const { head } = subject;
      const removals =
        head &&
        numberParam("chain") === null &&
        removalButtons(entity, { ...head, isErased: erasure.isLast() }, agenda.data?.may, family.mayHaveChildren());
      const status = head && !error && [badges(head, erasure.isLast(), isConnected), removals];
      const waiting = isConnected
        ? loading("the entity")
        : empty("No answer yet", "The gateway or the entity's shard is unavailable. The console keeps trying.");
      const content = error ? failure(error) : head ? cards() : waiting;
      render(root, h("div.heading", null, title, status), placementLine(), content);
    });
  }

  function refresh() {
    for (const card of [state, timeline, chain, erasure]) card.load();
    draw();
  }

  /** @param {import("./client/index.js").Update} update */
  function onUpdate(update) {
    [subject.head, error] = [update, undefined];
    refresh();
  }
  const onStatus = (/** @type {boolean} */ connected) => {
    isConnected = connected;
    draw();
  };
  const onError = (/** @type {unknown} */ cause) => {
    error = cause;
    draw();
  };
  whileVisible(signal, (visible) => entity.watch(onUpdate, { signal: visible, onStatus, onError }));
  const loadAgenda = (/** @type {AbortSignal} */ visible) => fetchPending(key, visible);
  poll(signal, PENDING_POLL_MS, loadAgenda, (next) => {
    agenda = next;
    draw();
  });
  command.load();
  draw();
  return refresh;
}

/**
 * Finds out whether the entity's last event is an erasure, which a watch does not tell.
 * @param {Subject} subject
 */
function followErasure(subject) {
  let erasedAt = 0;

  async function load() {
    const { entity, head, signal, draw } = subject;
    if (!head || head.exists || head.version === 0) return;
    const { data } = await attempt(entity.history({ after: present(head.version - 1), limit: 1, signal }));
    if (Object(data?.events[0]?.data).erased) erasedAt = Math.max(erasedAt, head.version);
    draw();
  }

  return { load, isLast: () => erasedAt > 0 && subject.head?.version === erasedAt };
}

/**
 * @param {import("./client/index.js").Update} head
 * @param {boolean} isErased
 * @param {boolean} isConnected
 */
function badges({ exists, version }, isErased, isConnected) {
  const removal = isErased ? "Erased" : "Deleted";
  return [
    exists ? badge("plain", `Version ${count(version)}`) : badge("warn", version ? removal : "Does not exist yet"),
    isConnected ? badge("good", "Live") : badge("bad", "Reconnecting"),
  ];
}
