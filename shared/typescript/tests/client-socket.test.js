// The TypeScript client on its socket, with the test in the gateway's place: order, resuming, credentials, presence and fallback.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate as turn } from "node:timers/promises";
import { NotSentError, UnknownOutcomeError, connect, watchBroadcasts, watchHistory, watchPresence } from "../src/index.js";
import { EntityStore } from "../src/react/entity.js";
import { PROGRESS } from "../src/call.js";
import { FakeSocket, relayTo } from "./client-relay.js";
import { done, lost, problem, silent, streaming, tokenOf } from "./client-scripts.js";
import { seeded } from "./client-servers.js";
import { until } from "../../../loadtests/scenarios/javascript/harness.js";

const OVERLOADED = { status: 429, code: "overloaded", retry: true, outcome: "not-applied" };
const FORBIDDEN = { status: 403, code: "forbidden", retry: false, outcome: "not-applied" };

/** A client with a watch, whose socket is open. Over HTTP, it gets `overHttp`. */
async function opened(context, options = {}, overHttp = lost) {
  const [sockets, requests, heard] = [[], [], []];
  globalThis.WebSocket = class extends FakeSocket {
    sent = [];
    take = (message) => this.sent.push(message);
    count = sockets.push(this);
  };
  const fetch = async (url, init) => overHttp(requests[requests.push({ url, ...init }) - 1]);
  const berth = connect({ url: "http://a.invalid/api", socket: true, fetch, ...options });
  context.after(berth.close);
  const onStatus = (connected, cause) => connected || heard.push(cause.name);
  berth.seat("a").watch(({ state }) => heard.push(state), { onStatus });
  const gateway = {
    berth, sockets, requests, heard, seat: berth.seat("a"),
    say: (...messages) => turn(messages.forEach((message) => sockets.at(-1).say(message))),
    /** Returns what the client has sent since the last call. */
    taken: async () => (await turn(), sockets.at(-1).sent.splice(0)),
    /** Opens the next socket, and returns what the client sends first. */
    async accept(count, expiresIn) {
      await until(`socket ${count}`, () => sockets.length === count);
      sockets.at(-1).open();
      await gateway.say({ user: options.token ? "jwt:ann" : "", expiresIn });
      return gateway.taken();
    },
  };
  const first = await gateway.accept(1, options.token && 1);
  await gateway.say({ id: first[1].id, update: { kind: "seat", id: "a", version: 1, state: 10 } });
  return { ...gateway, first, update: (version, state) => ({ id: first[1].id, update: { kind: "seat", id: "a", version, state } }) };
}

const accepted = ({ id }, version, state) => ({ id, status: 200, headers: {}, body: { version, state } });
const refused = ({ id }, body) => ({ id, status: body.status, headers: { "content-type": "application/problem+json" }, body });
const held = ({ id }) => ({ id, held: true });
const shape = (messages) => messages.map(({ body, behind }) => `${behind ? "+" : ""}${body.by}`).join(" ");
const caught = (call) => call.catch((error) => error);

test("the token is in the first message, and marks are echoed", async (context) => {
  const { first, sockets, requests, say, taken, seat } = await opened(context, { token: "secret" });
  assert.deepEqual([sockets[0].url, first], ["ws://a.invalid/api/v1/socket", [{ auth: "secret" }, { id: 1, watch: { kind: "seat", id: "a" } }]]);
  const read = seat.get();
  await say({ mark: 65_536 });
  const [request, mark] = (await taken()).sort((one, other) => ("read" in one) - ("read" in other));
  await say(accepted(request, 1, 2n ** 60n));
  assert.deepEqual([(await read).state, mark, request.headers.authorization, requests], [2n ** 60n, { read: 65_536 }, undefined, []]);
});

test("a visitor's requests use HTTP if the gateway reads cookies", async (context) => {
  const { requests, say, taken, seat } = await opened(context, {}, () => Response.json({ version: 1, state: 10 }));
  await say({ user: "", cookies: true });
  const read = seat.get();
  assert.deepEqual(await taken(), []);
  assert.deepEqual([(await read).state, requests.length], [10, 1]);
});

test("32 commands go without waiting, and held ones follow a retry", async (context) => {
  const { berth, seat, say, taken } = await opened(context);
  const calls = Array.from({ length: 34 }, (_, by) => caught(seat.add({ by })));
  const sent = await taken();
  assert.deepEqual([sent.length, shape(sent.slice(0, 3)), berth.unsent], [32, "0 +1 +2", 34]);
  await say(accepted(sent[0], 2, 0), refused(sent[1], OVERLOADED), ...sent.slice(2, -1).map(held));
  await new Promise((resolve) => setTimeout(resolve, 60));
  assert.deepEqual(await taken(), [], "one is still on its way");
  await say(held(sent.at(-1)));
  const again = await taken();
  assert.deepEqual([again.length, shape(again.slice(0, 2)), again[0].headers], [32, "1 +2", sent[1].headers]);
  await say(refused(again[0], FORBIDDEN), ...again.slice(1).map(held));
  assert.deepEqual([shape((await taken()).slice(0, 2)), (await calls[1]).code, berth.unsent], ["2 +3", "forbidden", 32]);
});

test("after an abort, only commands that were not held are unknown", async (context) => {
  const { seat, say, taken } = await opened(context);
  const stop = new AbortController();
  const calls = [{ signal: stop.signal }, {}, {}].map((options, by) => caught(seat.add({ by }, options)));
  const sent = await taken();
  stop.abort();
  await say(held(sent[1]), accepted(sent[2], 2, 0));
  const [first, second, third] = await Promise.all(calls);
  assert.deepEqual([first.constructor, second.constructor, third.ok, await taken()], [UnknownOutcomeError, NotSentError, true, []]);
});

test("latest replaces an unsent command, and both get one outcome", async (context) => {
  const { seat, say, taken } = await opened(context);
  const first = seat.add({ by: 1 }, { latest: "a" });
  const [sent] = await taken();
  const calls = [2, 3].map((by) => seat.add({ by }, { latest: "a" }));
  assert.deepEqual(await taken(), []);
  await say(accepted(sent, 2, 0));
  const later = await taken();
  await say(accepted(later[0], 3, 0));
  assert.deepEqual([shape(later), (await first).version, (await calls[0]).version], ["3", 2, 3]);
  assert.equal(await calls[0], await calls[1]);
  await assert.rejects(seat.add({}, { latest: "a", ordered: false }), /latest needs ordered/);
});

test("a command that has no room to wait is applied, and waits with a read", async (context) => {
  for (const [answer, expected] of [[(read) => accepted(read, 4, 9), [4, 9, undefined]], [(read) => refused(read, FORBIDDEN), [2, 1, true]]]) {
    const { seat, say, taken } = await opened(context);
    const call = seat.add({ by: 1 }, { until: [["value", "gt", 5]] });
    void caught(seat.add({ by: 2 }));
    const sent = await taken();
    await say(refused(sent[0], { ...OVERLOADED, reason: "caller-streams" }), held(sent[1]));
    const again = await taken();
    assert.deepEqual([shape(again), again[0].path, again[0].headers], ["1 +2", "/v1/entities/seat/a/add", sent[0].headers]);
    await say(accepted(again[0], 2, 1));
    const [read] = await taken();
    await say(answer(read));
    const { version, state, pending } = await call;
    assert.deepEqual([read.path, version, state, pending], ["/v1/entities/seat/a?until=value%3Agt%3A5", ...expected]);
  }
});

test("other claims reach an idle socket, and a history comes back with its length", async (context) => {
  let token = tokenOf("ann");
  const { seat, say, taken, update, sockets } = await opened(context, { token: () => token });
  const polled = async () => (await until("a poll", () => sockets[0].sent.findLast(({ path }) => path)), (await taken()).findLast(({ path }) => path));
  await say({ user: "jwt:ann", expiresIn: 3600 }, update(9, 0));
  let shown;
  watchHistory(seat, { last: 2 }, ({ events }) => (shown = events.length));
  await say({ id: (await polled()).id, status: 200, body: { events: [8, 9, 10].map((version) => ({ version })) } });
  await until("the events", () => shown === 3);
  await say(update(0));
  token = tokenOf("ann", { roles: ["guest"] });
  await until("the token, and an empty list", () => sockets[0].sent.some(({ auth }) => auth === token) && shown === 0);
  await taken();
  await say(update(500, 0));
  assert.match((await polled()).path, /after=497&/);
});

test("a history drops the events of a forgotten entity whose deletion it has missed", async (context) => {
  const { seat, say, sockets } = await opened(context);
  let shown;
  context.after(watchHistory(seat, {}, ({ events }) => (shown = events.map(({ version }) => version).join())).stop);
  const pollAfter = (version) => until("a poll", () => sockets[0].sent.find(({ path }) => path?.includes(`after=${version}&`)));
  await say({ id: (await pollAfter(0)).id, status: 200, body: { events: [{ version: 1 }, { version: 2 }] } });
  await until("the first entity's events", () => shown === "1,2");
  await say({ id: (await pollAfter(2)).id, status: 200, body: { events: [{ version: 7, type: "berth-summary" }, { version: 8 }] } });
  await until("the next entity's events", () => shown.endsWith("8"));
  assert.equal(shown, "7,8");
});

test("a history is read again after a deletion, and after its undoing", async (context) => {
  const { seat, say, sockets, update } = await opened(context);
  let shown;
  await say(update(1, 0));
  context.after(watchHistory(seat, {}, ({ events }) => (shown = events.map(({ type }) => type).join())).stop);
  const answered = new Set();
  const answer = async (after, ...types) => {
    const poll = await until("a poll", () => sockets[0].sent.find((it) => it.path?.includes(`after=${after}&`) && !answered.has(it)));
    answered.add(poll);
    await say({ id: poll.id, status: 200, body: { events: types.map((type, place) => ({ version: after + place + 1, type, data: {} })) } });
  };
  await answer(0, "held");
  await until("the event", () => shown === "held");
  await answer(1, "berth-deleted");
  await answer(0, "berth-hidden", "berth-deleted");
  await until("the hidden event", () => shown === "berth-hidden,berth-deleted");
  await answer(2, "berth-summary");
  await answer(0, "held", "berth-deleted", "berth-summary");
  await until("the event again", () => shown === "held,berth-deleted,berth-summary");
});

test("a command that waits for until is out of the way once it is stored", async (context) => {
  const { seat, say, taken } = await opened(context);
  void caught(seat.add({ by: 1 }, { until: [["value", "gt", 5]] }));
  await say({ id: (await taken())[0].id, stored: 2 });
  void caught(seat.add({ by: 2 }));
  assert.equal(shape(await taken()), "2");
});

test("over HTTP, a second copy shows that a waiting command is stored", async () => {
  const sent = [];
  const fetch = (url, init) => (sent.push([url.split("/a/")[1], init.headers.get("idempotency-key")]), url.includes("until") ? silent(init) : done()());
  const berth = connect({ url: "http://a.invalid", fetch: async (...all) => fetch(...all) });
  void caught(berth.seat("a").pay({}, { until: [["paid", "eq", true]], idempotencyKey: "k", attemptMs: 60_000 }));
  await berth.seat("a").note({}, { idempotencyKey: "n" });
  berth.close();
  assert.deepEqual(sent, [["pay?until=paid%3Aeq%3Atrue", '"k"'], ["pay", '"k"'], ["note", '"n"']]);
});

test("settled queries have the effect when the command returns", async (context) => {
  const { berth, seat, say, taken } = await opened(context);
  const results = [];
  for (const kind of ["seat", "row"]) berth.watchQuery(kind, { order: "x" }, (result) => results.push(result));
  const [{ id }] = await taken();
  const call = seat.add({}, { settle: true }).then(() => [...results]);
  const [sent] = await taken();
  await say({ ...accepted(sent, 2, 0), updates: [{ id, update: { query: String(id), result: "settled" } }] });
  assert.deepEqual([sent.settle, await call], [[id], ["settled"]]);
});

test("optimistic updates are added to the newest state, until an answer is lost", async (context) => {
  const { seat, say, taken, update, sockets, accept } = await opened(context, {}, () => new Promise(() => {}));
  const [store, states] = [EntityStore.of(seat), []];
  context.after(store.subscribe(() => store.read().data?.state === states.at(-1) || states.push(store.read().data?.state)));
  await turn();
  for (const by of [1, 2]) void caught(store.during((progress) => seat.add({ by }, { [PROGRESS]: progress }), (state) => state + by));
  const sent = await taken();
  await say(update(2, 100));
  await say(accepted(sent[0], 3, 101), update(3, 101));
  sockets[0].close(1006);
  const [, { id }] = await accept(2);
  await say({ ...update(4, 103), id });
  assert.deepEqual(states, [10, 11, 13, 103]);
});

test("a gateway that leaves causes no outage, and one that is cut off does", async (context) => {
  const { heard, say, accept, sockets, update } = await opened(context);
  await say({ leave: true });
  const [, { id }] = await accept(2);
  await say({ ...update(2, 20), id });
  await turn(sockets[1].close(1006));
  assert.deepEqual(heard, [10, 20, "UnavailableError"]);
});

test("a token is renewed in place, and another user gets another socket", async (context) => {
  let token = tokenOf("ann");
  const { seat, heard, say, taken, accept, sockets, update } = await opened(context, { token: () => token });
  token = tokenOf("ann", { exp: 2 });
  await until("the renewal", () => sockets[0].sent.length > 0);
  assert.deepEqual(await taken(), [{ auth: token }]);
  const call = seat.add({ by: 1 });
  const [sent] = await taken();
  token = tokenOf("bob");
  await say(update(2, "secret"), accepted(sent, 3, "secret"));
  assert.deepEqual([(await call).ok, (await accept(2))[0], sockets[0].readyState, heard], [true, { auth: token }, 3, [10, "UserChangedError"]]);
});

test("a user whom only the gateway tells apart repeats no command", async (context) => {
  const { seat, heard, taken, sockets, requests } = await opened(context, { token: () => tokenOf("ann") });
  const call = caught(seat.add({ by: 1 }));
  await taken();
  sockets[0].say({ problem: { status: 409, code: "forbidden" } });
  sockets[0].close(4409);
  assert.deepEqual([(await call).cause.name, heard[1], requests.filter(({ url }) => url.endsWith("/add"))], ["UserChangedError", "UserChangedError", []]);
});

test("a running watch outlasts missing kinds, and a new one does not", async (context) => {
  const { berth, heard, say, accept, sockets, update } = await opened(context);
  const unknown = { problem: { status: 404, code: "unknown-kind" } };
  await turn(sockets[0].close(1006));
  const ended = new Promise((onError) => berth.seat("b").watch(assert.fail, { onError }));
  await say(...(await accept(2)).slice(1).map(({ id }) => ({ id, update: unknown })));
  assert.equal((await ended).code, "unknown-kind");
  await say({ ...update(1, 20), id: (await until("another try", () => sockets[1].sent.find(({ watch }) => watch))).id });
  assert.deepEqual(heard, [10, "UnavailableError", "RefusedError", 20]);
});

test("presence is merged and paced, and comes back with its key", async (context) => {
  const { seat, say, taken, accept, sockets } = await opened(context);
  const [lists, cheers, refusals] = [[], [], []];
  const onRefused = ({ code }) => refusals.push(code);
  const { set } = watchPresence(seat, { x: 0, y: 0 }, ({ others }) => lists.push(others.map(({ user }) => user).join()), { onRefused });
  const { send } = watchBroadcasts(seat, "cheer", (broadcast) => cheers.push(broadcast));
  const [{ id, join }, ...first] = await taken();
  for (let x = 1; x <= 100; x += 1) set({ x });
  await until("the last value", () => sockets[0].sent.at(-1)?.presence.x === 100);
  const values = [...first, ...(await taken())].map(({ presence }) => presence);
  assert.ok(values.length <= 3 && values[0].x === 0 && values.at(-1).y === 0);
  const dropped = Array.from({ length: 100 }, () => send({})).filter((isSent) => !isSent).length;
  assert.ok(dropped > 40 && dropped === 100 - (await taken()).length);
  assert.throws(() => set({ x: "x".repeat(1024) }), /1 KiB/);
  assert.throws(() => send("😀".slice(0, 1)), /half a character/);
  assert.doesNotThrow(() => set({ text: "😀 \\ud83d" }));

  const member = (user) => ({ key: user, user, value: {} });
  await say({ id, others: { reset: true, set: [member("bob"), member("cy")], gone: [], more: 0 } }, { id, others: { set: [], gone: ["bob"], more: 0 } });
  await say({ id, broadcast: "cheer", user: "cy", data: 1 }, { id, broadcast: "other", user: "cy", data: 2 }, { id, refused: FORBIDDEN }, { leave: true });
  const again = await accept(2);
  const rejoined = again.find((message) => message.join);
  assert.deepEqual(rejoined.join, join);
  await say({ id: rejoined.id, others: { reset: true, set: [member("dee")], gone: [], more: 0 } });
  await until("the value", () => [...again, ...sockets[1].sent].some(({ presence }) => presence?.x === 100));
  await turn(sockets[1].close(1006));
  assert.deepEqual([lists, cheers, refusals, send({})], [["bob,cy", "cy", "dee", ""], [{ user: "cy", data: 1 }], ["forbidden"], false]);
});

test("a refused upgrade leaves watches on HTTP, until a socket opens", async (context) => {
  const streams = [];
  const { heard, sockets, accept, say, update } = await opened(context, {}, streaming(streams));
  await turn(sockets[0].close(1006));
  await until("another socket", () => sockets.length === 2);
  await turn(sockets[1].close(1006));
  await until("a stream", () => streams.length === 1);
  await turn(streams[0].send({ id: "a", version: 2, state: 20 }));
  const [, { id, watch }] = await accept(3);
  await say({ ...update(3, 30), id });
  assert.deepEqual([heard, watch, streams[0].signal.aborted], [[10, "UnavailableError", 20, 30], { kind: "seat", id: "a" }, true]);
});

test("reads and single commands open no socket, nor does a client with its own headers", async (context) => {
  let sockets = 0;
  globalThis.WebSocket = class extends FakeSocket {
    count = (sockets += 1);
  };
  context.mock.method(globalThis, "fetch", async () => done()());
  for (const options of [{}, { socket: false }, { headers: {} }]) {
    const berth = connect({ url: "http://a.invalid", ...options });
    for (const call of ["get", "add", "add"]) await berth.seat("a")[call]();
    if (Object.keys(options).length > 0) {
      const cause = await new Promise((resolve) => watchPresence(berth.seat("a"), {}, () => {}, { onStatus: (_, cause) => resolve(cause) }));
      assert.match(cause.message, /there is no socket/);
    }
    berth.close();
  }
  assert.equal(sockets, 0);
});

test("commands take effect once and in order through cuts and refusals", async () => {
  const [random, applied, keys] = [seeded(3), [], new Set()];
  const fetch = async (_, { headers, body }) => {
    await turn();
    if (random() < 0.03) return problem(429, "overloaded")();
    if (!keys.has(headers.get("idempotency-key"))) applied.push(JSON.parse(body).by);
    keys.add(headers.get("idempotency-key"));
    return random() < 0.015 ? lost() : done()();
  };
  globalThis.WebSocket = relayTo(() => fetch);
  const berth = connect({ url: "http://a.invalid", socket: true, fetch, deadlineMs: 120_000 });
  const [numbers, calls] = [Array.from({ length: 200 }, (_, by) => by), []];
  for (const by of numbers) {
    calls.push(berth.seat("a").add({ by }));
    // The pauses let a new socket take over from HTTP.
    if (by % 40 === 39) await Promise.all([...calls, new Promise((resolve) => setTimeout(resolve, 200))]);
  }
  berth.close();
  assert.deepEqual(applied, numbers);
});
