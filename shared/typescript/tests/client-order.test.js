// The order of the TypeScript client's commands, and their deadlines, against scripted answers.

import assert from "node:assert/strict";
import { test } from "node:test";
import { NotSentError, UnavailableError, UnknownOutcomeError } from "../src/index.js";
import { done, lost, problem, scripted, silent, unreached } from "./client-scripts.js";
import { ofHttp } from "./client-servers.js";
import { until } from "../../../loadtests/scenarios/javascript/harness.js";

const values = (sent) => sent.map(({ body }) => JSON.parse(body).value);
const outcomes = (calls) => Promise.all(calls.map((call) => call.then(({ ok }) => ok, (error) => error.constructor)));

test("commands to an entity keep their order through retries", async () => {
  const answers = [lost, problem(503, "unavailable"), done(), problem(422, "rejected"), problem(403, "forbidden"), done()];
  const { berth, sent } = scripted(answers);
  await outcomes([1, 2, 3, 4].map((value) => berth.document("x").put({ value })));
  assert.deepEqual(values(sent), [1, 1, 1, 2, 3, 4]);
});

test("other entities and unordered commands do not wait", async () => {
  for (const [ofClient, ofCall, expected] of [[undefined, false, [1, 2, 3]], [false, undefined, [1, 2, 3]], [false, true, [1, 3]]]) {
    const { berth, sent } = scripted([silent], { ordered: ofClient });
    const calls = outcomes([
      berth.document("x").put({ value: 1 }, { ordered: true }),
      berth.document("x").put({ value: 2 }, { ordered: ofCall }),
      berth.document("y").put({ value: 3 }),
    ]);
    await until("the requests", () => sent.length >= expected.length);
    assert.deepEqual(values(sent).sort(), expected);
    berth.close();
    await calls;
  }
});

test("an unknown outcome stops the commands behind it", async () => {
  const { berth, sent } = scripted([lost, lost, lost, done()]);
  const note = berth.document("x");
  const [first, ...behind] = await Promise.all([note.put({ value: 1 }), note.put({ value: 2 }), note.delete()].map((call) => call.catch((error) => error)));
  assert.ok(first instanceof UnknownOutcomeError);
  assert.ok(behind.every((error) => error instanceof NotSentError && error instanceof UnavailableError && error.cause === first));
  await note.put({ value: 3 });
  assert.deepEqual(values(sent), [1, 1, 1, 3]);
});

test("a command may give up its place or be replaced", ofHttp, async () => {
  const { berth, sent } = scripted([silent, done()]);
  const [note, typing] = [berth.document("x"), new AbortController()];
  const [first, late, behind] = [{ signal: typing.signal }, { deadlineMs: 10 }, {}].map((options, value) => outcomes([note.put({ value }, options)]));
  assert.deepEqual(await late, [NotSentError]);
  typing.abort();
  assert.ok((await note.put({ value: 3 })).ok, "its caller knows of the abort");
  assert.deepEqual([await first, await behind, values(sent)], [[UnknownOutcomeError], [NotSentError], [0, 3]]);
});

test("latest does not replace across a command without a tag", async () => {
  const { berth, sent } = scripted([done()]);
  await outcomes(["a", "a", undefined, "a", "b", "a"].map((latest, value) => berth.document("x").put({ value }, { latest })));
  assert.deepEqual(values(sent), [1, 2, 4, 5]);
});

test("an abort cancels only its own call among those with a tag", async () => {
  for (const [aborted, applied] of [[[2], [1, 3]], [[2, 1], [0, 3]], [[1], [2, 3]], [[0, 1, 2], [3]]]) {
    const { berth, sent } = scripted([done()]);
    const stops = [0, 1, 2, 3].map(() => new AbortController());
    const calls = outcomes(stops.map(({ signal }, value) => berth.document("x").put({ value }, { signal, latest: value < 3 ? "a" : undefined })));
    for (const value of aborted) stops[value].abort();
    assert.deepEqual(await calls, stops.map((_, value) => (aborted.includes(value) ? DOMException : true)));
    assert.deepEqual([values(sent), berth.unsent], [applied, 0]);
  }
});

test("only the deadline limits the attempts by default", async (context) => {
  context.mock.method(Math, "random", () => 0);
  const { berth } = scripted([...Array(40).fill(unreached), done()], { attemptsMax: undefined, deadlineMs: 120_000 });
  assert.ok((await berth.counter("x").add()).ok);
});

test("an entity and its shortcuts stay the same objects", () => {
  const { berth } = scripted([done()]);
  const cart = berth.cart("7");
  assert.ok(cart === berth.entity("cart", "7") && cart.addItem === berth.cart("7").addItem && cart !== berth.cart("8"));
  assert.throws(() => berth.cart(7), TypeError);
});

test("a wrong signal does not block the entity", async () => {
  const { berth } = scripted([done()]);
  await assert.rejects(berth.counter("x").add({}, { signal: new AbortController() }), /must be an AbortSignal/);
  assert.ok((await berth.counter("x").add()).ok);
});
