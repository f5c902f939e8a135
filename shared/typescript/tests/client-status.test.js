// What the streams of the TypeScript client tell and retry, and how live queries share a connection, against scripted answers.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate as turn } from "node:timers/promises";
import { watchPages } from "../src/index.js";
import { problem, proxy, scripted, silent, streaming } from "./client-scripts.js";
import { ofHttp } from "./client-servers.js";
import { until } from "../../../loadtests/scenarios/javascript/harness.js";

const OPEN = { where: [["status", "eq", "open"]] };
const drain = (pages, { onError }) => void (async () => {
  while (!(await pages.next()).done);
})().catch(onError);
/** Starts each kind of stream. */
const KINDS = {
  watch: (berth, options) => berth.seat("a").watch(() => {}, options),
  watchQuery: (berth, options) => berth.watchQuery("seat", OPEN, () => {}, options),
  watchTotals: (berth, options) => berth.watchTotals("seat", {}, () => {}, options),
  follow: (berth, { onStatus, onError }) => drain(berth.seat("a").follow({ onStatus }), { onError }),
  followFeed: (berth, { onStatus, onError }) => drain(berth.followFeed({ onStatus }), { onError }),
};

/** Gives any kind of stream one answer, after which it must ask again. */
function once({ headers }) {
  if (headers.get("accept") === "application/json") return Response.json({ events: [], cursor: "c", caughtUp: true });
  const messages = 'data: {"kind":"seat","id":"a","version":0}\n\ndata: {"query":"1","result":{}}\n\n';
  const pieces = [new TextEncoder().encode(messages)];
  const pull = (controller) => (pieces.length > 0 ? controller.enqueue(pieces.pop()) : controller.error(new TypeError("terminated")));
  return new Response(new ReadableStream({ pull }, { highWaterMark: 0 }), { headers: { "content-type": "text/event-stream" } });
}

/** Starts each kind of stream against `answers`, and passes what it hears to `check`. */
function eachKind(answers, options, check) {
  return Promise.all(Object.entries(KINDS).map(async ([kind, start]) => {
    const [{ berth, sent }, heard] = [scripted(answers, options), []];
    const onStatus = (connected, cause) => cause?.name === "UnavailableError" || heard.push(connected || (cause.status ?? cause.message));
    start(berth, { onStatus, onError: (error) => heard.push(`error ${error.status}`) });
    try {
      await check({ kind, berth, heard, sent });
    } finally {
      berth.close();
    }
  }));
}

test("every stream reports and outlasts what can pass", ofHttp, async () => {
  const answers = [proxy(521), problem(429, "overloaded"), problem(530, "of-a-proxy"), once, proxy(404), proxy(200), once, silent];
  await eachKind(answers, {}, async ({ kind, berth, heard, sent }) => {
    await until(`all attempts of ${kind}`, () => sent.length === answers.length || String(heard.at(-1)).startsWith("error"));
    berth.close();
    await until("the closing", () => typeof heard.at(-1) === "string");
    assert.deepEqual(heard, [521, 429, 530, true, 404, 200, true, "the client is closed"], kind);
  });
});

test("a final refusal ends every stream and its status", async () => {
  for (const [answers, expected] of [[[once, problem(403, "forbidden")], [true, 403, "error 403"]], [[proxy(404)], [404, "error 404"]]]) {
    await eachKind(answers, {}, async ({ kind, heard }) => {
      await until(`the error of ${kind}`, () => typeof heard.at(-1) === "string");
      assert.deepEqual(heard, expected, kind);
    });
  }
});

test("a cached token is tried until the deadline", ofHttp, async () => {
  const refused = problem(401, "unauthenticated");
  for (const [deadlineMs, last] of [[60_000, true], [1, "error 401"]]) {
    await eachKind([refused, refused, refused, refused, once, silent], { token: () => "cached", deadlineMs }, async ({ kind, heard }) => {
      await until(`the outcome of ${kind}`, () => heard.length === 2);
      assert.deepEqual(heard, [401, last], kind);
    });
  }
});

test("a watch on a closed client is told so", async () => {
  const { berth, sent } = scripted([silent]);
  berth.close();
  const error = await new Promise((onError) => berth.watchTotals("seat", {}, assert.fail, { onError }));
  assert.deepEqual([error.message, sent.length], ["the client is closed", 0]);
});

test("live queries share the stream of watches and fail alone", ofHttp, async (context) => {
  const streams = [];
  const { berth } = scripted([streaming(streams)]);
  context.after(() => berth.close());
  const heard = [];
  const options = { onStatus: (connected, cause) => heard.push(connected || cause.code), onError: ({ status }) => heard.push(status) };
  berth.seat("a").watch(() => {});
  berth.watchTotals("seat", { group: ["status"] }, ({ groups }) => heard.push(groups), options);
  for (let limit = 1; limit <= 64; limit += 1) berth.watchQuery("seat", { ...OPEN, limit }, () => {});
  await until("two streams", () => streams.length === 2);
  assert.deepEqual(streams.map(({ entities, queries }) => [entities.length, queries.length]), [[1, 64], [0, 1]]);
  const { name: query, path } = streams[0].queries[0];
  assert.deepEqual([path, heard], ["/v1/totals/seat?group=status", []]);
  const [result, cause] = [{ groups: "first" }, { status: 503, code: "building" }];
  for (const message of [{ result }, { stale: true, cause }, { result }, { problem: { status: 400, code: "too-broad" } }]) streams[0].send({ query, ...message });
  await until("the end", () => heard.includes(400));
  assert.deepEqual(heard, [true, "first", "building", true, "too-broad", 400]);
});

test("a followed history notices lost events", async () => {
  const page = (...events) => () => Response.json({ events: events.map(([version, time]) => ({ version, time })) });
  const loss = ["history-changed", "thrown history-changed"];
  for (const [found, expected] of [
    [page([2, "b"], [3, "c"]), [true, 3]],
    [page([5, "e"]), [true, 5]],
    [page(), loss],
    [page([2, "x"], [3, "y"]), loss],
  ]) {
    const [{ berth, sent }, heard] = [scripted([page([1, "a"], [2, "b"]), proxy(502), found]), []];
    const onStatus = (connected, cause) => heard.push(connected || (cause.code ?? cause.status));
    try {
      for await (const { version } of berth.seat("a").follow({ onStatus })) {
        heard.push(version);
        if (version > 2) break;
      }
    } catch (error) {
      heard.push(`thrown ${error.code}`);
    }
    assert.deepEqual(heard, [true, 1, 2, 502, ...expected]);
    assert.deepEqual(sent.map(({ url }) => new URL(url).searchParams.get("after")), ["0", "2", "1"]);
  }
});

test("only a query that allows it asks for a partial answer", async () => {
  const answer = () => Response.json({ entities: [], groups: [], next: null });
  const { berth, sent } = scripted([answer, answer, answer]);
  await berth.query("seat", OPEN);
  await berth.query("seat", { ...OPEN, partial: true });
  await berth.totals("seat", { partial: true });
  assert.deepEqual(sent.map(({ url }) => new URL(url).searchParams.get("partial")), [null, "true", "true"]);
});

test("an old stream goes on until the new one has taken over", ofHttp, async (context) => {
  const [streams, waiting, heard] = [[], [], []];
  const { berth } = scripted([(init) => new Promise((resolve) => waiting.push(() => resolve(streaming(streams)(init))))]);
  context.after(berth.close);
  const answer = async () => turn((await until("a request", () => waiting.shift()))());
  berth.seat("a").watch(({ version }) => heard.push(version), { onStatus: (connected) => connected || heard.push("outage") });
  await answer();
  berth.seat("b").watch(() => {});
  await until("the next request", () => waiting.length > 0);
  berth.seat("c").watch(() => {});
  await turn(streams[0].send({ id: "a", version: 2 }));
  await answer();
  await turn([1, 3].forEach((version) => streams[1].send({ id: "a", version })));
  await answer();
  assert.deepEqual([heard, streams.map(({ entities, signal }) => [entities.length, signal.aborted])], [[2, 3], [[1, true], [2, true], [3, false]]]);
});

test("a stream that its gateway ends is an outage only if it stays away", ofHttp, async (context) => {
  context.mock.timers.enable({ apis: ["setTimeout"] });
  const [streams, heard] = [[], []];
  const { berth } = scripted([streaming(streams), problem(401, "unauthenticated"), streaming(streams), proxy(502)], { token: () => "t" });
  context.after(berth.close);
  const pass = async (ms) => {
    for (let step = 0; step < ms / 100; step += 1) await turn(context.mock.timers.tick(100));
  };
  berth.seat("a").watch(() => {}, { onStatus: (connected, cause) => heard.push(connected || cause.status) });
  for (const index of [0, 1]) {
    await pass(1000);
    await turn(streams[index].send({ id: "a", version: 1 }));
    await turn(streams[index].end());
  }
  assert.deepEqual(heard, [true]);
  await pass(2100);
  assert.deepEqual(heard, [true, 502]);
});

test("a page that is replaced takes its outage with it", ofHttp, async (context) => {
  const [streams, heard] = [[], []];
  const { berth } = scripted([streaming(streams)]);
  context.after(berth.close);
  const list = watchPages(berth, "seat", { order: "row", limit: 1 }, () => {}, { onStatus: (connected) => heard.push(connected) });
  const tell = async (query, message) => {
    const stream = await until(`query ${query}`, () => streams.findLast(({ queries }) => queries.some(({ name }) => name === query)));
    await turn(stream.send({ query, ...message }));
  };
  const page = (next) => ({ result: { entities: [{ id: next, version: 1 }], next } });
  for (const query of ["1", "2"]) await tell(query, page("c"));
  list.loadMore();
  for (const message of [{ stale: true }, page("d")]) await tell("3", message);
  assert.deepEqual(heard, [true, false, true]);
});
