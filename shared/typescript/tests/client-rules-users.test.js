// A client acts as the current user, or refuses: commands, reads and streams while the token function changes its answer.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { done, lost, problem, scripted, silent, streaming, tokenOf } from "./client-scripts.js";
import { ofHttp } from "./client-servers.js";
import { until } from "../../../loadtests/scenarios/javascript/harness.js";

const [ANN, BOB] = [tokenOf("ann"), tokenOf("bob")];
const [CHANGED, UNKNOWN] = [{ name: "UserChangedError" }, { name: "UnknownOutcomeError" }];
const SIGNED_OUT = new Error("nobody is signed in");
const soon = (what, probe) => until(what, probe, 5000);

/** A scripted client whose token function returns `page.token`, or throws it. */
function signedIn(context, token, answers, options = {}) {
  const page = { token, calls: 0 };
  const read = () => {
    page.calls += 1;
    if (page.token instanceof Error) throw page.token;
    return page.token;
  };
  const { wrap = (source) => source, ...rest } = options;
  const { berth, sent, headers } = scripted(answers, { token: wrap(read), deadlineMs: 3000, ...rest });
  context.after(berth.close);
  const tokens = () => headers("authorization").map((value) => value?.slice("Bearer ".length));
  /** An answer before which the user changes. */
  const change = (next, answer) => (init) => {
    page.token = next;
    return answer(init);
  };
  return { page, berth, sent, headers, tokens, change, script: (...all) => answers.push(...all) };
}

const promising = (read) => async () => read();
const slow = (read) => () => sleep(30, read());

test("each call acts as the current user", async (context) => {
  for (const options of [{}, { wrap: promising }, { wrap: slow, tokenReuseMs: 0 }]) {
    const users = [ANN, BOB, undefined, tokenOf("bob", { iss: "other" }), "key-1", "key-2", ANN];
    const { page, berth, tokens } = signedIn(context, ANN, [done()], options);
    for (page.token of users) await Promise.all([berth.room("a").say(), berth.room("a").get()]);
    assert.deepEqual(tokens(), users.flatMap((token) => [token, token]));
  }
});

test("the next user starts a new session", async (context) => {
  const { page, berth, headers } = signedIn(context, ANN, [done({ "berth-session": "of-ann" })]);
  for (page.token of [ANN, tokenOf("ann", { exp: 2 }), BOB]) await berth.room("a").say();
  assert.deepEqual(headers("berth-session"), [null, "of-ann", null]);
});

test("waiting commands fail, and one on its way ends", async (context) => {
  for (const [first, next] of [[ANN, BOB], [undefined, BOB], ["key-1", "key-2"]]) {
    const { berth, tokens, change, script } = signedIn(context, first, []);
    script(change(next, done()));
    const [sent, waiting] = [berth.room("a").say(), berth.room("a").say()];
    await assert.rejects(waiting, CHANGED);
    assert.deepEqual([(await sent).ok, tokens()], [true, [first]]);
  }
});

test("a command is never retried as the next user", async (context) => {
  for (const [first, next, answer, expected] of [
    [ANN, BOB, lost, UNKNOWN],
    [ANN, undefined, lost, UNKNOWN],
    ["key-1", "key-2", lost, UNKNOWN],
    [ANN, BOB, problem(503, "unavailable"), CHANGED],
    [ANN, BOB, problem(401, "unauthenticated"), CHANGED],
  ]) {
    const { berth, tokens, change, script } = signedIn(context, first, []);
    script(change(next, answer), done());
    await assert.rejects(berth.room("a").say(), expected);
    assert.deepEqual(tokens(), [first]);
  }
});

test("only its sender may repeat an unknown command", async (context) => {
  const { page, berth, tokens } = signedIn(context, ANN, [lost, done()], { attemptsMax: 1 });
  const say = () => berth.room("a").say({}, { idempotencyKey: "k" });
  await assert.rejects(say(), UNKNOWN);
  page.token = BOB;
  await assert.rejects(say(), { ...UNKNOWN, message: /as the user who sent it/ });
  page.token = ANN;
  await say();
  assert.deepEqual(tokens(), [ANN, ANN]);
});

test("a refused key is replaced unless the command is in doubt", async (context) => {
  const refused = problem(401, "unauthenticated");
  const rotated = signedIn(context, "key-1", []);
  rotated.script(rotated.change("key-2", refused), done());
  await rotated.berth.room("a").say();
  assert.deepEqual(rotated.tokens(), ["key-1", "key-2"]);
  const doubtful = signedIn(context, "key-1", [lost]);
  doubtful.script(doubtful.change("key-2", refused), done());
  await assert.rejects(doubtful.berth.room("a").say(), UNKNOWN);
  assert.deepEqual(doubtful.tokens(), ["key-1", "key-1"]);
});

test("a call keeps its token if each one is new", async (context) => {
  let issued = 0;
  const { berth, tokens } = signedIn(context, "", [done(), lost, done()], { token: () => `t${(issued += 1)}` });
  await berth.room("a").say();
  await Promise.all([berth.room("a").say(), berth.room("a").say()]);
  assert.deepEqual([tokens()[1] === tokens()[2], new Set(tokens()).size], [true, 3]);
});

test("a call without a token waits only for its own user", async (context) => {
  for (const absent of [SIGNED_OUT, new Promise(() => {})]) {
    for (const [next, expected] of [[ANN, true], [BOB, CHANGED.name]]) {
      const { page, berth, tokens } = signedIn(context, ANN, [done()], { attemptMs: 1 });
      await berth.room("a").say();
      page.token = absent;
      const outcome = berth.room("a").say().then(({ ok }) => ok, ({ name }) => name);
      page.token = next;
      assert.deepEqual([await outcome, tokens().includes(BOB)], [expected, false]);
    }
  }
});

test("a call does not trust an answer that was requested before it", async (context) => {
  const { page, berth, tokens } = signedIn(context, ANN, [done()], { wrap: slow });
  const first = berth.room("a").say();
  page.token = BOB;
  await assert.rejects(berth.room("b").say(), CHANGED);
  await first;
  assert.deepEqual(tokens(), [ANN]);
});

test("a slow function is called rarely", async (context) => {
  for (const [options, calls] of [[{ wrap: slow }, 2], [{ tokenReuseMs: Infinity }, 1]]) {
    const { page, berth } = signedIn(context, ANN, [done()], options);
    for (let round = 0; round < 5; round += 1) await Promise.all(["a", "b", "c"].map((id) => berth.room(id).say()));
    assert.equal(page.calls, calls);
  }
  assert.throws(() => scripted([], { tokenReuseMs: -1 }), TypeError);
});

test("a read does not return the previous user's data", async (context) => {
  for (const answer of [done(), silent]) {
    const { berth, change, script } = signedIn(context, ANN, []);
    script(change(BOB, answer));
    await assert.rejects(berth.room("a").get(), CHANGED);
  }
});

test("iterators end with their user", async (context) => {
  const events = [{ version: 1 }, { version: 2 }];
  const answer = () => Response.json({ events, entities: events, cursor: "c", next: "c" });
  for (const iterate of [(berth) => berth.room("a").follow(), (berth) => berth.followFeed(), (berth) => berth.queryAll("room")]) {
    const { page, berth } = signedIn(context, ANN, [answer, answer, silent]);
    const iterator = iterate(berth);
    await iterator.next();
    page.token = BOB;
    await berth.room("a").history();
    await assert.rejects(iterator.next(), CHANGED);
  }
});

/** Ann watches a seat, and has heard its state. */
async function watching(context, options) {
  const [streams, heard] = [[], []];
  const client = signedIn(context, ANN, [streaming(streams)], options);
  const watch = () => client.berth.seat("a").watch(({ state }) => heard.push(state), { onStatus: (_, cause) => cause && heard.push(cause.name) });
  watch();
  await soon("a stream", () => streams.length === 1);
  streams[0].send({ id: "a", version: 1, state: "of Ann" });
  await soon("the state", () => heard.length === 1);
  return { ...client, streams, heard, watch };
}

test("a watch starts again as the next user", async (context) => {
  const noticed = [() => {}, ({ streams }) => streams[0].send({ id: "a", version: 2, state: "secret" }), ({ watch }) => watch()];
  for (const notice of noticed) {
    const client = await watching(context, { wrap: promising });
    const { page, streams, heard, tokens } = client;
    page.token = BOB;
    notice(client);
    await soon("Bob's stream", () => streams.length === 2);
    streams[1].send({ id: "a", version: 1, state: "of Bob" });
    await soon("Bob's state", () => heard.includes("of Bob"));
    assert.deepEqual([...new Set(heard.slice(1))], [CHANGED.name, "of Bob"]);
    assert.deepEqual([tokens(), streams[0].signal.aborted], [[ANN, BOB], true]);
  }
});

test("a watch pauses while the token function throws", async (context) => {
  const { page, streams, heard, sent } = await watching(context, { user: () => "ann" });
  page.token = SIGNED_OUT;
  streams[0].send({ id: "a", version: 2, state: "secret" });
  await soon("the outage", () => streams[0].signal.aborted && heard.length === 2);
  page.token = ANN;
  await soon("another stream", () => streams.length === 2);
  assert.deepEqual([heard, sent.length], [["of Ann", "UnavailableError"], 2]);
});

test("a refreshed token disturbs nothing", ofHttp, async (context) => {
  const { berth, streams, heard, tokens, change, script } = await watching(context);
  const fresh = tokenOf("ann", { exp: 2 });
  script(change(fresh, lost), done());
  await Promise.all([berth.room("a").say(), berth.room("a").say()]);
  streams[0].send({ id: "a", version: 2, state: "newer" });
  await soon("the newer state", () => heard.length === 2);
  assert.deepEqual([heard, tokens()], [["of Ann", "newer"], [ANN, ANN, fresh, fresh]]);
});

test("streams and waiting reads begin again with other claims", ofHttp, async (context) => {
  const { page, berth, streams, heard, tokens, script } = await watching(context);
  script(silent, silent, streaming(streams));
  void berth.room("a").get({ until: [["open", "eq", true]] }).catch(() => {});
  await soon("the read", () => tokens().length === 2);
  page.token = tokenOf("ann", { roles: ["vip"] });
  await soon("both requests", () => tokens().length === 4);
  assert.deepEqual([tokens().slice(2), streams[0].signal.aborted, heard], [[page.token, page.token], true, ["of Ann"]]);
});

test("a claim that differs at each call does not keep a read from ending", async (context) => {
  let nonce = 0;
  const { berth, sent } = signedIn(context, "", [done()], { token: () => tokenOf("ann", { nonce: (nonce += 1) }) });
  for (let round = 0; round < 5; round += 1) await berth.room("a").get();
  assert.ok(sent.length <= 7);
});
