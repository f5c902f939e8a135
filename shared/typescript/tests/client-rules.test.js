// The rules of the TypeScript client, against scripted answers: retries, credentials, sessions, JSON and shared watches. The rules
// that all clients share are in shared/conformance.

import assert from "node:assert/strict";
import { test } from "node:test";
import { RefusedError, UnknownOutcomeError, connect, parseJson, stringifyJson } from "../src/index.js";
import { eventParser } from "../src/stream.js";
import { done, lost, problem, scripted, silent, streaming } from "./client-scripts.js";
import { ofHttp, seeded } from "./client-servers.js";
import { until } from "../../../loadtests/scenarios/javascript/harness.js";

test("attempts share a key and move on to the next gateway", ofHttp, async () => {
  const url = ["http://a.invalid", "http://b.invalid/api/"];
  const { berth, sent, headers } = scripted([lost, problem(409, "in-progress"), done()], { url });
  const { idempotencyKey } = await berth.counter("x/y").addOne();
  const path = "/v1/entities/counter/x%2Fy/add-one";
  assert.deepEqual(sent.map((request) => request.url), [url[0] + path, `http://b.invalid/api${path}`, `http://b.invalid/api${path}`]);
  assert.deepEqual(headers("idempotency-key"), Array(3).fill(`"${idempotencyKey}"`));
  assert.notEqual((await berth.counter("x").add()).idempotencyKey, idempotencyKey);
});

test("a refused repetition leaves the outcome unknown", async () => {
  const { berth } = scripted([lost, problem(503, "unavailable"), problem(401, "unauthenticated"), problem(412, "version-mismatch")], { attemptsMax: 1 });
  for (const expected of [UnknownOutcomeError, UnknownOutcomeError, UnknownOutcomeError, RefusedError]) {
    await assert.rejects(berth.counter("x").add({}, { idempotencyKey: "k" }), expected);
  }
});

test("a deadline, a signal or closing ends a call", async () => {
  await assert.rejects(scripted([silent]).berth.counter("x").add({}, { deadlineMs: 20 }), UnknownOutcomeError);
  const endless = () => new Response(new ReadableStream());
  await assert.rejects(scripted([endless]).berth.counter("x").add({}, { deadlineMs: 20 }), UnknownOutcomeError);
  await assert.rejects(scripted([done()], { token: () => new Promise(() => {}), deadlineMs: 20 }).berth.kinds(), /token function/);
  const { berth, sent } = scripted([silent]);
  await assert.rejects(berth.counter("x").add({}, { signal: AbortSignal.abort("no") }), (reason) => reason === "no");
  const [command, read] = [berth.counter("x").add(), berth.kinds()].map((call) => call.catch((error) => error));
  await until("both requests", () => sent.length === 2);
  berth.close();
  assert.ok((await command) instanceof UnknownOutcomeError);
  assert.equal((await read).message, "the client is closed");
});

test("a refused token is renewed once for all calls", async () => {
  let issued = 0;
  const accept = ({ headers }) => (headers.get("authorization") === "Bearer t2" ? done()() : problem(401, "unauthenticated")());
  const { berth } = scripted([accept], { token: async () => `t${(issued += 1)}` });
  await Promise.all(Array.from({ length: 20 }, (_, id) => berth.counter(String(id)).add()));
  assert.equal(issued, 2);
  assert.ok((await scripted([accept], { headers: { authorization: "Bearer t2" } }).berth.counter("x").add()).ok);

  const refused = scripted([accept], { token: () => "wrong" });
  await assert.rejects(refused.berth.counter("x").add(), { code: "unauthenticated" });
  assert.equal(refused.sent.length, 2);
  await assert.rejects(scripted([accept], { token: "se\ncret" }).berth.kinds(), ({ message }) => /authorization/.test(message) && !/cret/.test(message));
});

test("session reads go to the owner once answers have overlapped", async () => {
  const { berth, sent, headers } = scripted(["s1", "s1", "s2", "s3", "s3"].map((token) => done({ "berth-session": token })));
  const counter = berth.counter("x");
  await counter.add();
  await counter.get({ consistency: "session" });
  assert.deepEqual([headers("berth-session"), berth.sessionToken], [[null, "s1"], "s1"]);
  await Promise.all([counter.add(), berth.counter("y").add()]);
  await counter.get({ consistency: "session" });
  assert.deepEqual([sent[1], sent[4]].map(({ url }) => new URL(url).search), ["?consistency=session", ""]);
  assert.equal(berth.sessionToken, undefined);
});

test("mistakes are refused before anything is sent", async () => {
  const { berth, sent } = scripted([done()]);
  for (const id of ["", ".", "..", "a\nb", "\ud800", "é".repeat(257), 7, undefined]) assert.throws(() => berth.counter(id), TypeError);
  assert.throws(() => berth.entity("../feed", "x"), TypeError);
  const counter = berth.counter("x");
  for (const call of [
    counter.execute(".."),
    counter.execute("events"),
    counter.add({ by: NaN }),
    counter.add({ tags: new Set(["a"]) }),
    counter.add({}, { ifversion: 1 }),
    counter.add({}, { ordered: "no" }),
    counter.add({}, { idempotencyKey: "" }),
    berth.query("cart", { where: ["status", "eq", "open"] }),
    berth.query("cart", { where: [["status", "eq", undefined]] }),
    berth.feed({ kinds: [] }),
  ].map((promise) => assert.rejects(promise, TypeError))) await call;
  for (const url of [undefined, [], "localhost:8080", "http://ann:secret@a.invalid"]) assert.throws(() => connect({ url }), /url must/);
  assert.equal(await counter, counter, "an entity is not taken for a promise");
  assert.equal(JSON.stringify(counter), '{"kind":"counter","id":"x"}');
  assert.equal(sent.length, 0);
  await counter.execute("then");
  assert.match(sent[0].url, /\/x\/then$/);
});

test("JSON keeps every integer", () => {
  const random = seeded(1);
  const pick = (items) => items[Math.floor(random() * items.length)];
  const leaves = [2n ** 53n, -(2n ** 63n), 2n ** 64n - 1n, 2 ** 53 - 1, 0.1234567890123456, 1e300, null, "12345678901234567890", '\\"', "\\"];
  const value = (depth) => (depth === 0 ? pick(leaves) : pick([[value(depth - 1), value(depth - 1)], { [pick(leaves)]: value(depth - 1) }]));
  for (let round = 0; round < 300; round += 1) {
    const original = value(round % 4);
    assert.deepEqual(parseJson(stringifyJson(original, round % 3)), original);
  }
  assert.throws(() => parseJson("{12345678901234567890:1}"), SyntaxError);
  assert.deepEqual(Object.keys(parseJson('{"__proto__":12345678901234567890}')), ["__proto__"]);
  assert.equal(parseJson(`["${'\\"'.repeat(500_000)}",9007199254740993]`)[1], 9_007_199_254_740_993n);
});

test("an event stream may be cut anywhere", () => {
  const text = ": ping\n\nretry: 5\n\ndata: 1\r\n\r\nevent: problem\ndata:[2,\ndata:3]\n\ndata: 4\n\ndata: unfinished\n";
  for (let size = 1; size <= text.length; size += 1) {
    const messages = [];
    const parse = eventParser((...message) => messages.push(message));
    for (let at = 0; at < text.length; at += size) parse(text.slice(at, at + size));
    assert.deepEqual(messages, [["", "1"], ["problem", "[2,\n3]"], ["", "4"]]);
  }
});

test("watches share streams, and end alone", ofHttp, async () => {
  const streams = [];
  const { berth } = scripted([streaming(streams)]);
  const heard = [];
  const watch = (id) => berth.seat(id).watch(({ version }) => heard.push(`${id}@${version}`), { onError: ({ code }) => heard.push(`${id} ${code}`) });
  for (let id = 0; id < 258; id += 1) watch(String(id));
  await until("two streams", () => streams.length === 2);
  assert.deepEqual(streams.map(({ entities }) => entities.length), [256, 2]);

  streams[1].send({ id: "256", version: 4, state: null });
  await until("the state", () => heard.length === 1);
  watch("258");
  await until("a new stream", () => streams.length === 3);
  assert.deepEqual(streams[2].entities[0], { kind: "seat", id: "256" });
  streams[2].end();
  await until("a stream after the outage", () => streams.length === 4);
  streams[3].send({ id: "256", version: 4, state: null });
  const stop = watch("256");
  await until("the known state for a second watcher", () => heard.length === 2);
  stop();
  streams[3].send({ id: "257", problem: { status: 403, code: "forbidden", detail: "" } });
  streams[3].send({ id: "256", version: 2, state: null });
  await until("both messages", () => heard.length === 4);
  assert.deepEqual(heard, ["256@4", "256@4", "257 forbidden", "256@2"]);
  berth.close();
  assert.ok(streams.every(({ signal }) => signal.aborted));
});

test("a stale state is reported, and a gateway that can read nothing is left", ofHttp, async () => {
  const streams = [];
  const { berth, sent } = scripted([streaming(streams)], { url: ["http://a.invalid", "http://b.invalid"] });
  const heard = { a: [], b: [] };
  for (const id of ["a", "b"]) berth.seat(id).watch(({ state }) => heard[id].push(state), { onStatus: (isLive) => heard[id].push(isLive) });
  await until("a stream", () => streams.length === 1);
  for (const id of ["a", "b"]) streams[0].send({ id, version: 1, state: "old" });
  streams[0].send({ id: "a", stale: true });
  await until("the report", () => heard.a.length === 3);
  assert.deepEqual(heard, { a: [true, "old", false], b: [true, "old"] });
  streams[0].send({ id: "b", stale: true });
  await until("another stream", () => streams.length === 2);
  streams[1].send({ id: "a", version: 1, state: "old" });
  await until("the end of the outage", () => heard.a.length === 4);
  assert.deepEqual([heard.b, sent[1].url], [[true, "old", false], "http://b.invalid/v1/watch"]);
  streams[1].send({ id: "b", version: 1, state: "restored" });
  await until("the restored state", () => heard.b.length === 5);
  assert.deepEqual(heard, { a: [true, "old", false, true], b: [true, "old", false, true, "restored"] });
  berth.close();
});

test("a child's id has plain slashes, and is checked before it is sent", async () => {
  const { berth, sent } = scripted([done(), () => Response.json({ entities: [], included: [], next: null })]);
  await berth["org.issueType"]("a b/17").edit();
  for (const id of ["acme", "acme/17/events", "acme/", "../17"]) {
    assert.throws(() => berth.entity("org.issue", id), /2 segments, as in ORG\/ISSUE/);
  }
  assert.throws(() => berth.entity("org..issue", "a/b/c"), /not the name of a kind/);
  await berth.query("org.issue", { where: [["title", "has", "a b"]], states: true, include: ["assignee", "watchers[]"] });
  await assert.rejects(berth.queryAll("org.issue", { include: ["assignee"] }).next(), /cannot have include/);
  assert.deepEqual(sent.map(({ url }) => decodeURIComponent(url.slice(url.indexOf("/v1")).replaceAll("%2F", "?"))), [
    "/v1/entities/org.issue-type/a b/17/edit",
    "/v1/entities/org.issue?where=title:has:a b&include=state&include=assignee&include=watchers[]",
  ]);
});

test("only network errors of fetch are retried, and only portable options are sent", ofHttp, async () => {
  const signal = Object.assign(new Error("Dynamic server usage: fetch http://network.invalid"), { digest: "DYNAMIC_SERVER_USAGE" });
  for (const thrown of [signal, new TypeError("Unsupported cache mode"), new TypeError("init.trace is not a function")]) {
    const { berth, sent } = scripted([() => Promise.reject(thrown)]);
    await assert.rejects(berth.counter("x").get(), (error) => error === thrown);
    await assert.rejects(berth.counter("x").add(), (error) => error instanceof UnknownOutcomeError && error.cause === thrown);
    assert.equal(await new Promise((onError) => berth.counter("x").watch(assert.fail, { onError })), thrown);
    assert.deepEqual(sent.map(({ cache }) => cache), ["no-store", undefined, undefined]);
  }
  for (const thrown of [new TypeError("offline"), new Error("Network connection lost."), Object.assign(new Error("reset"), { code: "ECONNRESET" })]) {
    assert.ok((await scripted([() => Promise.reject(thrown), done()]).berth.counter("x").add()).ok);
  }
});
