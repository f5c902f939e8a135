// Whom a request of the TypeScript client belongs to, at a real gateway: the user of a cookie, and the trace of its caller.

import assert from "node:assert/strict";
import { subscribe, unsubscribe } from "node:diagnostics_channel";
import { once } from "node:events";
import http from "node:http";
import net from "node:net";
import { after, before, test } from "node:test";
import { ROOT_CONTEXT, context as contexts, createTraceState, propagation, trace } from "@opentelemetry/api";
import { AsyncLocalStorageContextManager } from "@opentelemetry/context-async-hooks";
import { W3CTraceContextPropagator } from "@opentelemetry/core";
import { UserChangedError, connect } from "../src/index.js";
import { OF_HOOK } from "../src/outbox.js";
import { POST, ROOM, startClub } from "./client-club.js";
import { serveClient } from "./client-servers.js";
import { signedToken } from "./client-world.js";
import { launch, until } from "../../../loadtests/scenarios/javascript/harness.js";

let browser, club, files, site;

/** The staff sees all fields, and everybody else is an end user. */
const tokenOf = (who) => signedToken(who, 3600, who === "staff" ? { berth: ["write"] } : {});

/** Serves the client and the gateway at one origin, and turns the cookie `who` into a credential. */
async function serveSite() {
  const signed = ({ headers }) => ({ ...headers, ...(headers.cookie && { authorization: `Bearer ${tokenOf(headers.cookie.slice(4))}` }) });
  const server = http.createServer((request, response) => {
    if (request.url === "/cached") return response.writeHead(200, { "cache-control": "max-age=600" }).end(String(performance.now()));
    const { url } = request.url.startsWith("/v1/") ? club : files;
    const pass = (answer) => answer.pipe(response.writeHead(answer.statusCode, answer.headers));
    const upstream = http.request(url + request.url, { method: request.method, headers: signed(request) }, pass);
    request.pipe(upstream.on("error", () => response.destroy()));
  });
  server.on("upgrade", (request, near) => {
    const far = net.connect(Number(new URL(club.url).port), "127.0.0.1");
    const lines = Object.entries(signed(request)).map(([name, value]) => `${name}: ${value}\r\n`);
    far.write(`GET ${request.url} HTTP/1.1\r\n${lines.join("")}\r\n`);
    near.on("error", () => far.destroy()).pipe(far).on("error", () => near.destroy()).pipe(near);
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  return { url: `http://127.0.0.1:${server.address().port}`, stop: () => server.close().closeAllConnections() };
}

before(async () => {
  [browser, club, files, site] = await Promise.all([launch(), startClub(), serveClient(), serveSite()]);
  contexts.setGlobalContextManager(new AsyncLocalStorageContextManager());
  propagation.setGlobalPropagator(new W3CTraceContextPropagator());
});

after(async () => {
  await browser.close();
  await Promise.all([site, files, club].map((each) => each.stop()));
});

/** Opens a page on which ann is signed in and watches a room. `posts` has its commands over HTTP. */
async function openRoom(context, room, options) {
  const [page, posts] = [await browser.newPage(), []];
  context.after(() => page.close());
  page.on("request", (request) => request.headers()["idempotency-key"] && posts.push(request.url()));
  await page.goto(site.url);
  await page.evaluate(async ({ id, socket, hasUser }) => {
    const [client, { TRANSPORT }] = [await import("/index.js"), await import("/call.js")];
    window.signIn = (who) => (document.cookie = who ? `who=${who}` : "who=; max-age=0");
    window.signIn("ann");
    const berth = client.connect({ url: "/", socket, user: hasUser ? () => document.cookie.slice(4) || null : undefined });
    const entity = berth.entity("club.room", id);
    window.outages = [];
    entity.watch(({ state }) => (window.count = state?.count), { onStatus: (isUp, cause) => isUp || window.outages.push(cause.name), onError: (error) => (window.failure = error) });
    window.join = () => new Promise((onError) => client.watchPresence(entity, undefined, () => {}, { onError })).then(String);
    window.principal = () => berth[TRANSPORT].link.socket?.principal;
    window.read = () => entity.get().then((found) => found?.state, () => undefined);
    window.write = (prefix = `${id}/`, how = {}) => berth.createEntity("club.room.post", "write", { text: "hi" }, { prefix, ...how });
  }, { id: room.id, ...options });
  if (options.hasUser) await page.waitForFunction((socket) => window.count === 0 && (socket === false || window.principal()), options.socket);
  else await page.waitForFunction(() => window.failure instanceof TypeError);
  return { page, posts };
}

for (const options of [{}, { socket: true }, { hasUser: true }, { hasUser: true, socket: false }]) {
  test(`requests follow the cookie, with ${JSON.stringify(options)}`, async (context) => {
    const room = await club.room();
    const { page, posts } = await openRoom(context, room, options);
    const as = (who, action) => page.evaluate(([name, method]) => (window.signIn(name), window[method]()), [who, action]);
    await as("ann", "write");
    assert.deepEqual(await as("ann", "read"), { count: 1 });
    await as("bob", "write");
    assert.deepEqual((await room.stored()).map(({ state }) => state.by), ["jwt:ann", "jwt:bob"]);
    if (options.hasUser) {
      await page.waitForFunction(() => window.count === 2);
      assert.ok(await page.evaluate(() => window.outages.includes("UserChangedError")));
    } else {
      const [count, failure, joined] = await page.evaluate(async () => [window.count ?? 0, String(window.failure), await window.join()]);
      assert.equal(count, 0, "the watch of ann has ended");
      for (const error of [failure, joined]) assert.match(error, /need the option user/);
    }

    if (options.hasUser && options.socket !== false) {
      await page.waitForFunction(() => window.principal() === "jwt:bob");
      posts.length = 0;
      assert.deepEqual([(await as("bob", "write")).state.by, posts], ["jwt:bob", []]);
    }
    assert.deepEqual([await as("stranger", "read"), await as("", "read")], [undefined, undefined]);
    assert.equal((await as("ann", "write")).state.by, "jwt:ann");
  });
}

/** Runs in a page. Each caller in turn reads one post in every way, and writes another. Returns what each has seen. */
async function takeTurns({ credential, socket, hasUser, tokens, id, prefix }) {
  let who;
  const token = credential === "token" ? () => tokens[who] : undefined;
  const berth = (await import("/index.js")).connect({ url: "/", socket, token, tokenReuseMs: 0, user: hasUser ? () => who : undefined });
  const [kind, turns] = ["club.room.post", []];
  const get = (path, cache) => fetch(`/v1/entities/${kind}${path}`, { cache, headers: token ? { authorization: `Bearer ${token()}` } : {} }).then((it) => it.json());

  for (who of ["staff", "ann", "staff", "bob"]) {
    if (!token) document.cookie = `who=${who}`;
    const views = {
      fetched: await get(`/${id}`),
      past: await get(`/${id}?version=1`),
      // Browsers use this mode when their user goes back.
      listed: (await get(`?prefix=${id}&include=state`, "force-cache")).entities[0],
      read: await berth.entity(kind, id).get(),
      batched: (await berth.getMany(kind, [id]))[0],
      written: await berth.createEntity(kind, "write", { text: "hi" }, { prefix }),
    };
    // Without either function, the client refuses to watch.
    if (token || hasUser) views.watched = await new Promise((seen) => berth.entity(kind, id).watch(seen));
    turns.push({ who, views: Object.entries(views).map(([way, { state }]) => [way, state]) });
  }
  return turns;
}

test("no caller gets another's view, with the browser's cache on", { timeout: 120_000 }, async (context) => {
  await club.deploy(['shownState: ["by", "text",', 'shownState: ["by",']);
  context.after(() => club.deploy(undefined, "--accept", "club.room.post/state/text"));
  const { prefix, write } = await club.room();
  const { id } = await write();
  const tokens = Object.fromEntries(["staff", "ann", "bob"].map((who) => [who, tokenOf(who)]));

  for (const signIn of [{ credential: "cookie" }, { credential: "cookie", hasUser: true }, { credential: "token" }]) {
    const page = await browser.newPage();
    context.after(() => page.close());
    for (const socket of [false, true, undefined]) {
      await page.goto(site.url);
      const probe = () => page.evaluate(async () => (await fetch("/cached")).text());
      assert.equal(await probe(), await probe(), "the cache is off");

      for (const { who, views } of await page.evaluate(takeTurns, { ...signIn, socket, tokens, id, prefix })) {
        for (const [way, state] of views) {
          const expected = [who === "staff", way === "written" ? `jwt:${who}` : "jwt:cy"];
          assert.deepEqual(["text" in state, state.by], expected, JSON.stringify({ ...signIn, socket, who, way }));
        }
      }
    }
  }
});

test("an unsent command never takes the next user's cookie", async (context) => {
  let [who, sent] = ["ann", 0];
  const berth = connect({ url: club.url, user: () => who, fetch: (...request) => ((sent += 1), fetch(...request)) });
  context.after(berth.close);
  const command = berth.entity(ROOM, "c/late").open();
  who = "bob";
  await assert.rejects(command, UserChangedError);
  assert.equal(sent, 0);
  assert.throws(() => connect({ url: club.url, user: () => who, outbox: "chat" }), /outbox needs a token function/);
});

const traceId = (number) => String(number + 1).padStart(32, "0");

function inTrace(number, action) {
  const span = { traceId: traceId(number), spanId: "1".repeat(16), traceFlags: 1, traceState: createTraceState("shop=1") };
  return contexts.with(trace.setSpanContext(ROOT_CONTEXT, span), action);
}

/** Returns the trace that the gateway names in its refusal of a command. */
const traceAtGateway = (berth) => berth.entity(POST, "c/room/post").lift({ place: "no number" }).catch(({ problem }) => problem.traceId);

for (const socket of [undefined, true, false]) {
  test(`40 concurrent commands keep their traces, with socket: ${socket}`, async () => {
    const [berth, numbers] = [club.as("ann", { socket }), [...Array(40).keys()]];
    assert.deepEqual(await Promise.all(numbers.map((number) => inTrace(number, () => traceAtGateway(berth)))), numbers.map(traceId));
    assert.ok(!numbers.map(traceId).includes(await traceAtGateway(berth)));
  });
}

test("a listener is not in the trace that has opened the socket", async () => {
  const [berth, room, spans] = [club.as("ann", { socket: true }), await club.room(), []];
  await inTrace(0, () => berth.entity(ROOM, room.id).get());
  berth.entity(ROOM, room.id).watch(() => spans.push(trace.getActiveSpan()));
  await until("the state", () => spans.length > 0);
  assert.equal(spans[0], undefined);
});

test("the trace of own headers or an instrumented fetch is left alone", async (context) => {
  const sentWith = async (headers) => {
    let sent;
    await inTrace(0, () => club.as("ann", { headers, fetch: (url, init) => ((sent = init.headers), fetch(url, init)) }).kinds());
    return [sent.get("traceparent"), sent.get("tracestate")];
  };
  assert.deepEqual(await sentWith({}), [`00-${traceId(0)}-1111111111111111-01`, "shop=1"]);
  assert.deepEqual(await sentWith({ TraceParent: "own" }), ["own", null]);
  const instrument = () => {};
  subscribe("undici:request:create", instrument);
  context.after(() => unsubscribe("undici:request:create", instrument));
  assert.deepEqual(await sentWith({}), [null, null]);
});

test("a failed migration holds up no later command of a page", { timeout: 60_000 }, async (context) => {
  const [broken, healthy] = [await club.room(1), await club.room()];
  const migration = 'stateVersion: 1, migrate(old: any) { if (old.count === 1) throw new Error("odd"); return old; },';
  const { page } = await openRoom(context, healthy, { hasUser: true });
  await assert.rejects(club.deploy(['name: "club.room",', `$& ${migration}`], "--accept", "club.room/migrate"), /the code is deployed/);

  for (const socket of [true, false]) {
    const berth = club.as("ann", { socket, ordered: "family" });
    const write = ({ prefix }) => berth.createEntity(POST, "write", { text: "hi" }, { prefix, [OF_HOOK]: true }).catch((error) => error);
    const [refusal, result] = await Promise.all([broken, healthy].map(write));
    assert.deepEqual([refusal.problem.reason, refusal.isRetryable, result.ok], ["needs-repair", true, true], refusal.message);
  }
  const outcomes = await page.evaluate(async (prefixes) => {
    const how = { [(await import("/outbox.js")).OF_HOOK]: true };
    return Promise.all(prefixes.map((prefix) => window.write(prefix, how).then(({ ok }) => ok, ({ cause }) => cause?.code)));
  }, [broken.prefix, healthy.prefix]);
  assert.deepEqual(outcomes, ["unavailable", true]);
});
