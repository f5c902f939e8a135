// The page of the chat, which tabs.js bundles. It shows a room's posts, and keeps each committed render in `renders`.

import { createElement, useLayoutEffect } from "react";
import { createRoot } from "react-dom/client";
import { TRANSPORT } from "../../src/call.js";
import { connect } from "../../src/index.js";
import { useCommand, useCreate, useEntity, useFailed, usePages, useTotals } from "../../src/react.js";

const [ROOM, POST] = ["club.room", "club.room.post"];
const optimistic = (rows, { id, command, body }) => (command === "write" ? [{ id, state: { text: body.text } }, ...rows] : rows);

/** `counts` is the number of further totals. With `onlyList`, it watches nothing but the posts. `post` is an id to open. */
function Chat({ berth, room, limit, counts = 0, onlyList, post }) {
  const where = [["@parent", "eq", room]];
  const list = usePages(berth, POST, { where, order: "-place", limit, states: true }, { optimistic });
  const entity = useEntity(onlyList ? null : berth.entity(ROOM, room));
  const totals = useTotals(berth, POST, onlyList ? null : { where });
  const further = Array.from({ length: counts }, (_, index) => useTotals(berth, POST, { where: [...where, ["number", "gt", -index]] }));
  const [write, open, failed] = [useCreate(berth, POST, "write"), useCommand(berth.entity(ROOM, room), "open"), useFailed(berth)];
  const [chosen, view] = [post ?? list.rows[0]?.id, useEntity(post ? berth.entity(POST, post) : null)];
  const lift = useCommand(chosen ? berth.entity(POST, chosen) : null, "lift");
  useLayoutEffect(() => {
    globalThis.write = (text, options) => void write.run({ text }, { prefix: `${room}/`, ...options });
    globalThis.writeBody = (body) => void write.run(body, { prefix: `${room}/` });
    globalThis.lift = (place, options) => void lift.run({ place }, options);
    globalThis.failedRuns = failed;
    globalThis.openRoom = () => void open.run();
    globalThis.loadMore = list.loadMore;
    globalThis.renders.push({
      rows: list.rows.map(({ key, state, optimistic: isOptimistic }) => ({ key, text: state.text.slice(0, 40), isOptimistic })),
      post: view.state,
      count: entity.state?.count,
      total: totals.data?.groups[0].count,
      counts: further.map(({ data }) => data?.groups[0].count),
      failed: failed.map(({ body, error }) => ({ text: body?.text?.slice(0, 40), error: error?.name })),
      isLoading: list.loading || entity.loading,
      isPending: write.pending,
      outage: list.outage?.message,
      error: list.error?.message,
    });
  });
  return list.rows.map(({ key, state }) => createElement("p", { key }, state.text.slice(0, 40)));
}

/** A test changes `session` to sign in another user, or to let the token function fail. With `isNamed`, the client knows the user. */
globalThis.start = ({ url, token, user, isNamed, outbox, ...settings }) => {
  const session = { token, user, throws: false };
  const read = async () => {
    if (session.throws) throw new Error("the identity provider cannot be reached");
    return session.token;
  };
  const berth = connect({ url, token: read, outbox, ...(isNamed && { user: () => session.user }) });
  Object.assign(globalThis, { session, berth, renders: [], hasSocket: () => Boolean(berth[TRANSPORT].link.socket) });
  createRoot(document.querySelector("main")).render(createElement(Chat, { berth, ...settings }));
};
