// The hooks with the real React, always in StrictMode, against scripted answers.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate as turn } from "node:timers/promises";
import { setFlagsFromString } from "node:v8";
import { runInNewContext } from "node:vm";
import { Window } from "happy-dom";
import { StrictMode, act, createElement } from "react";
import { renderToString } from "react-dom/server";
import { UnknownOutcomeError } from "../src/index.js";
import { useCommand, useCreate, useEntity, useFailed, usePages, useQuery, useRollup, useTotals } from "../src/react.js";
import { lost, problem, scripted, streaming, tokenOf } from "./client-scripts.js";
import { ofHttp } from "./client-servers.js";
import { until } from "../../../loadtests/scenarios/javascript/harness.js";

const window = new Window();
Object.assign(globalThis, { window, document: window.document, IS_REACT_ACT_ENVIRONMENT: true });
const { createRoot, hydrateRoot } = await import("react-dom/client");

const accepted = (version, state, more = {}) => () => Response.json({ version, reply: null, state, ...more });
const strictly = (Component, props) => createElement(StrictMode, null, createElement(Component, props));
const plus = { optimistic: (state, { by }) => state + by };

/** A gateway whose streams and answers the test controls. Any warning of React fails the test. */
function gateway(context, options) {
  const [streams, waiting] = [[], []];
  const hold = () => new Promise((resolve) => waiting.push(resolve)).then((answer) => answer());
  const react = (init) => {
    if (!sent.at(-1).url.endsWith("/v1/kinds")) return init.body?.includes('"entities"') ? streaming(streams)(init) : hold();
    // After a lost answer, a probe comes before the next command.
    sent.pop();
    return Response.json({ kinds: [] });
  };
  const { berth, sent } = scripted([react], { attemptsMax: 1, ...options });
  const warnings = context.mock.method(console, "error");
  context.after(async () => {
    await act(async () => berth.close());
    assert.equal(warnings.mock.callCount(), 0);
  });
  const settle = (action) => act(async () => void (await turn(action())));
  return {
    berth,
    sent,
    streams,
    settle,
    opened: (count) => act(() => until(`stream ${count}`, () => streams.length === count)),
    send: (message) => settle(() => streams.at(-1).send(message)),
    answer: (answer) => settle(() => waiting.shift()(answer)),
  };
}

/** Mounts a component that calls `hook`. `all` has its result of every render. */
async function mount(hook, props) {
  const [all, root] = [[], createRoot(document.createElement("div"))];
  const Component = (props) => void all.push(hook(props));
  const render = (props) => act(async () => root.render(strictly(Component, props)));
  await render(props);
  return { all, now: () => all.at(-1), render, unmount: () => act(async () => root.unmount()) };
}

const distinct = (values) => values.filter((value, index) => index === 0 || value !== values[index - 1]);

test("an entity loads, changes and is released, with one request", async (context) => {
  const { berth, streams, opened, send } = gateway(context);
  const first = await mount(() => useEntity(berth.seat("a")));
  assert.deepEqual(first.now(), { state: undefined, version: undefined, loading: true, optimistic: false, outage: undefined, error: undefined });
  await opened(1);
  await send({ id: "a", version: 0 });
  assert.deepEqual([first.now().loading, first.now().version], [false, 0]);
  await send({ id: "a", version: 1, state: "held" });
  const second = await mount(() => useEntity(berth.seat("a")));
  assert.deepEqual(distinct(second.all.map(({ state }) => state)), ["held"]);
  await first.unmount();
  assert.deepEqual(streams.map(({ signal }) => signal.aborted), [false]);
  await second.unmount();
  assert.ok(streams[0].signal.aborted);
});

test("a garbage collection leaves a mounted entity as it is", async (context) => {
  const { berth, streams, opened, send } = gateway(context);
  const { now, render } = await mount(() => useEntity(berth.seat("a")));
  await opened(1);
  await send({ id: "a", version: 1, state: "held" });
  const before = new WeakRef(berth.seat("a"));
  setFlagsFromString("--expose-gc");
  // A weak reference holds its target until the end of the turn.
  await turn();
  runInNewContext("gc")();
  await render();
  assert.ok(before.deref() === berth.seat("a"), "the client has forgotten the entity");
  assert.deepEqual([now().state, streams.length], ["held", 1]);
});

test("a command without an entity fails, and runs once it has one", async (context) => {
  const { berth, settle, answer } = gateway(context);
  const { now, render } = await mount(({ id }) => useCommand(id && berth.counter(id), "add"), { id: null });
  await settle(() => void now().run({ by: 1 }));
  assert.match(now().error.message, /add cannot run while useCommand has null/);
  await render({ id: "a" });
  await settle(() => void now().run({ by: 1 }));
  await answer(accepted(1, 1));
  assert.deepEqual([now().outcome.ok, now().error], [true, undefined]);
});

test("another entity or none never shows the last one's state", async (context) => {
  const { berth, streams, opened, send } = gateway(context);
  const { all, now, render } = await mount(({ id }) => ({ id, ...useEntity(id && berth.seat(id)) }), { id: "a" });
  await opened(1);
  await send({ id: "a", version: 1, state: "of a" });
  await render({ id: "b" });
  await opened(2);
  await render({ id: null });
  assert.ok(all.every(({ id, state }) => id === "a" || state === undefined));
  assert.deepEqual([now().loading, streams[1].entities, streams[1].signal.aborted], [false, [{ kind: "seat", id: "b" }], true]);
});

test("an outage passes, and an error stays until the next answer", async (context) => {
  const { berth, streams, opened, send, settle } = gateway(context);
  const { now } = await mount(() => useEntity(berth.seat("a")));
  const seen = () => [now().state, now().outage?.name, now().error?.code ?? now().error?.message];
  await opened(1);
  await send({ id: "a", version: 1, state: "held" });
  await settle(streams[0].cut);
  assert.deepEqual(seen(), ["held", "UnavailableError", undefined]);
  await opened(2);
  await send({ id: "a", version: 1, state: "held" });
  assert.deepEqual(seen(), ["held", undefined, undefined]);
  await send({ id: "a", problem: { status: 403, code: "forbidden" } });
  assert.deepEqual(seen(), [undefined, undefined, "forbidden"]);
  await mount(() => useEntity(berth.seat("a")));
  await opened(3);
  await send({ id: "a", version: 2, state: "sold" });
  assert.deepEqual(seen(), ["sold", undefined, undefined]);
  await settle(berth.close);
  assert.deepEqual(seen(), ["sold", undefined, "the client is closed"]);
});

test("queries that are written in place restart only when they change", ofHttp, async (context) => {
  const { berth, streams, opened, send } = gateway(context);
  const hook = ({ row }) => [useQuery(berth, "seat", { where: [["row", "eq", row]] }), useTotals(berth, "seat", {}), useQuery(berth, "seat", null)];
  const { now, render } = await mount(hook, { row: 1n });
  const seen = () => now().map(({ data, loading }) => data ?? loading);
  await opened(1);
  for (const { name, path } of streams[0].queries) await send({ query: name, result: path });
  await render({ row: 1n });
  assert.deepEqual(seen(), ["/v1/entities/seat?where=row%3Aeq%3A1", "/v1/totals/seat", false]);
  await render({ row: 2n });
  assert.deepEqual(seen(), [true, "/v1/totals/seat", false]);
  await opened(2);
  assert.equal(streams[1].queries.length, 2);
  await send({ query: streams[1].queries[1].name, problem: { status: 400, code: "no-index" } });
  assert.deepEqual([now()[0].loading, now()[0].error.code], [false, "no-index"]);
});

test("equal roll-ups share a stream, which follows the user", async (context) => {
  let user = "ann";
  const streams = [];
  const { berth, sent } = scripted([streaming(streams)], { token: () => tokenOf(user) });
  context.after(() => act(async () => berth.close()));
  const hook = ({ name }) => [1, 2].map(() => useRollup(berth, "meter", name, { period: "hour", last: 24 }));
  const { now, render, unmount } = await mount(hook, { name: "energy" });
  const seen = () => now().map(({ data }) => data?.series);
  const open = () => streams.filter(({ signal }) => !signal.aborted);
  const answer = async (count, series) => {
    await act(() => until(`stream ${count}`, () => streams.length === count));
    assert.deepEqual([open().length, seen().includes(series)], [1, false]);
    await act(async () => void (await turn(open()[0].send({ series }))));
    assert.deepEqual(seen(), [series, series]);
  };

  await answer(1, "of Ann");
  assert.match(sent.at(-1).url, /\/v1\/rollups\/meter\/energy\?period=hour&last=24$/);
  user = "bob";
  await act(() => until("the end of Ann's stream", () => streams[0].signal.aborted));
  assert.deepEqual(seen(), [undefined, undefined]);
  await answer(2, "of Bob");
  await render({ name: "other" });
  await answer(3, "other sums");
  await unmount();
  await until("the end of all streams", () => open().length === 0);
});

/** One component shows a number that is 10, and another adds to it. */
async function counting(context) {
  const server = gateway(context);
  const shown = await mount(() => useEntity(server.berth.seat("a")));
  const command = await mount(() => useCommand(server.berth.seat("a"), "add", plus));
  await server.opened(1);
  await server.send({ id: "a", version: 1, state: 10 });
  const add = (by) => server.settle(() => void command.now().run({ by }));
  return { ...server, shown, command, add, states: () => distinct(shown.all.map(({ state }) => state)).slice(1) };
}

test("an optimistic update counts once, even if the watch is faster than the answer", ofHttp, async (context) => {
  const { shown, command, add, send, answer, states } = await counting(context);
  await add(1);
  await add(5);
  assert.deepEqual([shown.now().optimistic, command.now().pending], [true, true]);
  await send({ id: "a", version: 2, state: 11 });
  await answer(accepted(2, 11));
  assert.deepEqual([command.now().pending, command.now().outcome], [true, undefined]);
  await answer(accepted(3, 16));
  assert.deepEqual(states(), [10, 11, 16]);
  assert.deepEqual([shown.now().optimistic, shown.now().version, command.now().pending, command.now().outcome.ok], [false, 3, false, true]);
  // React 18 discards the first render of StrictMode.
  assert.equal(new Set(command.all.slice(1).map(({ run }) => run)).size, 1);
});

test("a rejection undoes only its own update", async (context) => {
  const { command, add, answer, states, settle } = await counting(context);
  await add(1);
  await add(5);
  await answer(problem(422, "rejected", { reason: "odd" }));
  await answer(problem(422, "rejected", { reason: "large" }));
  assert.deepEqual([states(), command.now().rejected], [[10, 11, 16, 15, 10], "large"]);
  await settle(command.now().reset);
  assert.deepEqual([command.now().rejected, await command.now().retry()], [undefined, undefined]);
});

test("an unknown outcome is undone, and retried with its key", ofHttp, async (context) => {
  const { command, add, answer, states, settle, sent } = await counting(context);
  await add(1);
  await answer(lost);
  assert.ok(command.now().error instanceof UnknownOutcomeError);
  await settle(() => void command.now().retry());
  await answer(accepted(2, 11));
  assert.deepEqual([states(), command.now().error], [[10, 11, 10, 11], undefined]);
  assert.equal(sent[2].headers.get("idempotency-key"), sent[1].headers.get("idempotency-key"));
});

test("a retry shows no effect twice that the watch already has", ofHttp, async (context) => {
  const { command, add, answer, send, states, settle } = await counting(context);
  await add(1);
  await send({ id: "a", version: 2, state: 11 });
  await answer(lost);
  await settle(() => void command.now().retry());
  await answer(accepted(2));
  assert.deepEqual(states(), [10, 11]);
});

test("a creation returns its id, and a mistake its error", async (context) => {
  const { berth, answer, settle } = gateway(context);
  const { now } = await mount(() => useCreate(berth, "seat", "hold"));
  await settle(() => void now().run());
  await answer(accepted(1, "held", { id: "new" }));
  assert.equal(now().outcome.id, "new");
  await settle(() => void now().run({}, { untill: [] }));
  assert.match(now().error.message, /unknown option "untill"/);
});

test("the next user sees nothing of the previous one", ofHttp, async (context) => {
  let user = "ann";
  const { berth, streams, opened, send, answer, settle } = gateway(context, { token: () => tokenOf(user) });
  const { now } = await mount(() => ({
    seat: useEntity(berth.seat("a"), { initial: { version: 1, state: 5 } }),
    ended: useEntity(berth.seat("b")),
    totals: useTotals(berth, "seat", {}),
    add: useCommand(berth.seat("a"), "add", plus),
  }));
  const seen = () => [now().seat.state, now().ended.state, now().ended.error?.code, now().totals.data, now().add.outcome];
  await opened(1);
  await send({ id: "a", version: 1, state: 10 });
  await send({ id: "b", version: 1, state: "of Ann" });
  await send({ query: streams[0].queries[0].name, result: "of Ann" });
  await send({ id: "b", problem: { status: 403, code: "forbidden" } });
  await settle(() => void now().add.run({ by: 1 }));
  assert.deepEqual(seen(), [11, undefined, "forbidden", "of Ann", undefined]);

  user = "bob";
  // The refusal replaces Ann's first stream after a moment, so she may have had two.
  await act(() => until("the end of Ann's stream", () => streams.some(({ signal }) => signal.reason?.name === "UserChangedError")));
  assert.deepEqual([seen(), now().seat.loading], [Array(5).fill(undefined), true]);
  await answer(accepted(2, 11));
  assert.deepEqual(seen(), Array(5).fill(undefined));
  const isBobs = ({ signal, entities }) => !signal.aborted && entities.some(({ id }) => id === "b");
  await act(() => until("Bob's stream", () => isBobs(streams.at(-1))));
  await send({ id: "b", version: 1, state: "of Bob" });
  assert.equal(now().ended.state, "of Bob");
});

test("the next user cannot retry the previous one's run", async (context) => {
  let user = "ann";
  const { berth, sent, answer, settle } = gateway(context, { token: async () => tokenOf(user) });
  const { now } = await mount(() => useCommand(berth.seat("a"), "add"));
  await settle(() => void now().run({ by: 1 }));
  await answer(accepted(1, "of Ann"));
  user = "bob";
  let outcome;
  await settle(() => void now().retry().then((given) => (outcome = given)));
  assert.deepEqual([outcome.error.name, now().error, sent.length], ["UserChangedError", undefined, 1]);
  await settle(() => void now().run({ by: 1 }));
  await answer(accepted(2, "of Bob"));
  assert.equal(now().outcome.state, "of Bob");
});

test("a server renders without a request, and the page hydrates", async (context) => {
  const { berth, sent, opened, send } = gateway(context);
  function Page() {
    const seat = useEntity(berth.seat("a"), { initial: { version: 1, state: "free" } });
    const absent = useEntity(berth.seat("b"), { initial: null });
    const page = useQuery(berth, "seat", { order: "row" }, { initial: { entities: [{ id: "a" }] } });
    const [totals, hold] = [useTotals(berth, "seat", {}), useCommand(berth.seat("a"), "hold")];
    return createElement("p", null, [seat.state, absent.loading, page.data.entities[0].id, totals.loading, hold.pending].join());
  }
  const container = document.createElement("div");
  container.innerHTML = renderToString(strictly(Page));
  await new Promise((resolve) => setTimeout(resolve));
  assert.deepEqual([container.textContent, sent], ["free,false,a,true,false", []]);

  // Another part of the page already has a newer state.
  await mount(() => useEntity(berth.seat("a")));
  await opened(1);
  await send({ id: "a", version: 2, state: "held" });
  const [paragraph, mismatches] = [container.firstChild, []];
  await act(async () => void hydrateRoot(container, strictly(Page), { onRecoverableError: (error) => mismatches.push(error) }));
  assert.deepEqual([container.textContent, container.firstChild === paragraph, mismatches], ["held,false,a,true,false", true, []]);
});

test("every lost run stays failed until it is retried, in order and with its key", ofHttp, async (context) => {
  const { berth, sent, answer, settle } = gateway(context);
  const { now } = await mount(() => useCommand(berth.room("a"), "say"));
  const say = (text, options) => settle(() => void now().run({ text }, options));
  const failed = () => now().failed.map(({ body }) => body.text);
  for (const text of ["one", "two"]) await say(text);
  await answer(lost);
  await say("three");
  await answer(accepted(1, null));
  assert.deepEqual([failed(), now().outcome.ok, now().error.name], [["one", "two"], true, "NotSentError"]);
  await settle(() => void now().retry());
  for (const version of [2, 3]) await answer(accepted(version, null));
  assert.deepEqual([sent.map(({ body }) => JSON.parse(body).text), now().error], [["one", "three", "one", "two"], undefined]);
  assert.equal(sent[2].headers.get("idempotency-key"), sent[0].headers.get("idempotency-key"));

  // A later run ends the error of a refusal and of an equal body, but only a tag replaces a run.
  for (const [first, options, next] of [[problem(403, "forbidden"), {}, "new"], [lost, {}, "old"], [lost, { latest: "title" }, "new"]]) {
    await settle(now().reset);
    await say("old", options);
    await answer(first);
    assert.deepEqual(failed(), ["old"]);
    await say(next, options);
    await answer(accepted(4, null));
    assert.deepEqual([failed(), now().error], [options.latest ? [] : ["old"], undefined]);
  }
});

test("equal runs are all kept, and go along with no newer failure", ofHttp, async (context) => {
  const { berth, answer, settle } = gateway(context);
  const { now } = await mount(() => useCommand(berth.room("a"), "vote"));
  for (const result of [lost, lost, lost]) {
    await settle(() => void now().run());
    await answer(result);
  }
  for (const [running, left] of [[1, 2], [2, 0]]) {
    await settle(() => void now().retry());
    assert.deepEqual([berth.unsent, now().failed.length], [running, left]);
    for (let count = 0; count < running; count += 1) await answer(accepted(1, null));
  }
  assert.equal(berth.unsent, 0);
});

test("a failed run outlasts its component, but not its user", ofHttp, async (context) => {
  let user = "ann";
  const { berth, answer, settle } = gateway(context, { token: () => tokenOf(user) });
  const row = (id) => mount(() => useCommand(berth.note(id), "edit"));
  const [page, first, beside, other] = [await mount(() => useFailed(berth)), await row("a"), await row("a"), await row("b")];
  await settle(() => void first.now().run("early"));
  await answer(lost);
  await settle(() => void first.now().run("late"));
  assert.deepEqual(beside.now().failed, []);
  await first.unmount();
  await answer(lost);
  const again = await row("a");
  assert.deepEqual([again.now().failed.map(({ body }) => body), again.now().error.name], [["early", "late"], "UnknownOutcomeError"]);
  assert.deepEqual([other.now().failed, berth.unsent, page.now().map(({ id }) => id)], [[], 0, ["a", "a"]]);
  await settle(page.now()[0].dismiss);
  assert.deepEqual([again.now().failed.length, berth.unsent], [1, 0]);
  user = "bob";
  assert.deepEqual([(await row("a")).all.flatMap(({ failed }) => failed), page.now(), berth.unsent], [[], [], 0]);
});

test("a list comes back after any refusal", ofHttp, async (context) => {
  // Node.js warns of mocked timers in the next turn.
  await turn(context.mock.timers.enable({ apis: ["setTimeout"] }));
  const { berth, streams, send, settle } = gateway(context, { token: () => tokenOf("ann") });
  const { now } = await mount(() => usePages(berth, "seat", { order: "row" }));
  const tell = async (message) => {
    // A list first looks up where its page ends.
    for (let round = 0; round < (message.result ? 2 : 1); round += 1) {
      for (const ms of [4000, 1000]) await settle(() => context.mock.timers.tick(ms));
      await send({ query: streams.at(-1).queries[0].name, ...message });
    }
    return [now().rows.length, now().error?.status];
  };
  const result = { entities: [{ id: "a", version: 1 }] };
  for (const [status, rows] of [[403, 0], [401, 1], [400, 1]]) {
    assert.deepEqual([await tell({ result }), await tell({ problem: { status } })], [[1, undefined], [rows, status]]);
  }
  assert.deepEqual(await tell({ result }), [1, undefined]);
});
