// What real pages have met, against a real cluster: slow networks, many tabs, expiring tokens, restarts and rolling updates.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { connect } from "../src/index.js";
import { onSocket, serveClient, serveNetwork } from "./client-servers.js";
import { signedToken, startWorld } from "./client-world.js";
import { full, launch, openPage, startCluster, startGateway, until } from "../../../loadtests/scenarios/javascript/harness.js";

const ofSocket = { skip: !onSocket && "only the socket promises this" };
let site, world;

before(async () => {
  site = await serveClient();
  world = await startWorld("--cors-origin", site.url);
});

after(() => [site?.stop(), world?.stop()].at(-1));

async function networkOf(context, roundTripMs, url = world.url) {
  const network = await serveNetwork(url, roundTripMs);
  context.after(network.stop);
  return network;
}

/** Watches an entity, and collects its outages. */
async function watched(entity) {
  const seen = { updates: 0, outages: [] };
  const onStatus = (connected, cause) => connected || seen.outages.push(cause.message);
  entity.watch((update) => Object.assign(seen, update, { updates: seen.updates + 1 }), { onStatus, onError: (error) => (seen.error = error) });
  await until("the first state", () => seen.updates > 0);
  return seen;
}

/** Sends 60 moves a second, and checks that each has one effect, in order. Returns the time from the last until its answer. */
async function drag(tile, count, onMove = () => {}) {
  const [began, moves] = [Date.now(), []];
  while (moves.length < count) {
    if (moves.length < (Date.now() - began) * 0.06) onMove(moves.push(tile.put({ list: "dragged", place: moves.length + 1 })));
    else await sleep(5);
  }
  const dropped = Date.now();
  await Promise.all(moves);
  const lagMs = Date.now() - dropped;
  const { events } = await tile.history({ limit: 1000 });
  assert.deepEqual(events.map(({ data }) => data.place), moves.map((_, index) => index + 1));
  return lagMs;
}

test("a drag loses none of its 480 moves", ofSocket, async (context) => {
  // A debug build on a busy machine runs fewer than 60 commands a second.
  const options = { url: (await networkOf(context, 100)).url, socket: undefined, deadlineMs: full ? undefined : 300_000 };
  const fetched = context.mock.method(globalThis, "fetch");
  const lagMs = await drag(world.as("ann", options).tile("dragged"), 480);
  assert.ok(fetched.mock.callCount() < 48, "the moves have taken a round trip each");
  context.diagnostic(`the last move was answered ${lagMs} ms after the drop`);
  assert.ok(!full || lagMs < 1000);
});

test("moves keep their order and have one effect while connections are cut", async (context) => {
  const network = await networkOf(context, onSocket ? 40 : 0);
  await drag(world.as("ann", { url: network.url, deadlineMs: 120_000 }).tile("cut"), full ? 480 : 120, (count) => count % 20 === 0 && network.cut());
});

test("a drag with latest ends at the drop, with few commands", async (context) => {
  const tile = world.as("ann", { url: (await networkOf(context, 100)).url }).tile("latest");
  const moves = [];
  for (let place = 1; place <= 100; place += 1) await sleep(5, moves.push(tile.put({ list: "latest", place }, { latest: "drag" })));
  const { state } = (await Promise.all(moves)).at(-1);
  assert.ok(state.place === 100 && state.moves < 100);
});

test("a command that waits delays no later one", async () => {
  const tile = world.as("ann", { attemptMs: 30_000, deadlineMs: 60_000 }).tile("awaited");
  const waiting = tile.put({ list: "", place: 1 }, { until: [["place", "eq", 2]] });
  await tile.put({ list: "", place: 2 });
  const { pending, state } = await waiting;
  assert.deepEqual([pending, state], [undefined, { list: "", place: 2, moves: 2 }]);
});

test("three tabs watch the same 200 entities", async () => {
  for (const tab of [1, 2, 3]) {
    const [berth, shown] = [world.as("tabs"), new Set()];
    for (let index = 0; index < 200; index += 1) berth.tile(`t${index}`).watch(({ id }) => shown.add(id));
    await until(`the entities of tab ${tab}`, () => shown.size === 200);
  }
});

test("a watch goes on while its user types a search", async (context) => {
  const [berth, writer] = [world.as("ann", { url: (await networkOf(context, 300)).url }), world.as("bob").tile("moved")];
  const seen = await watched(berth.tile("moved"));
  let [stop, key] = [() => {}, 0];
  const typing = setInterval(() => {
    stop();
    stop = berth.watchQuery("tile", { where: [["place", "eq", (key += 1)]] }, () => {});
  }, 200);
  context.after(() => clearInterval(typing));
  for (let place = 1; place <= 10; place += 1) {
    await writer.put({ list: "", place });
    await until(`the move ${place}`, () => seen.state?.place === place);
  }
  assert.deepEqual(seen.outages, []);
});

test("expiring tokens show no outage", async () => {
  const expiries = full ? 10 : 2;
  let [token, renewAt, issued] = ["", 0, 0];
  const cached = () => {
    if (Date.now() >= renewAt) [token, renewAt, issued] = [signedToken("ann", 5), Date.now() + 4000, issued + 1];
    return token;
  };
  const tile = world.as("ann", { token: cached }).tile("renewed");
  const [seen, stop] = [await watched(tile), new AbortController()];
  const followed = tile.follow({ signal: stop.signal, onStatus: (connected, cause) => connected || seen.outages.push(cause.message) }).next();
  await until("the expiries", () => issued > expiries + 1, 120_000);
  await world.as("bob").tile("renewed").put({ list: "", place: 1 });
  await until("the change", () => seen.version === 1);
  assert.deepEqual([(await followed).value.version, seen.outages], [1, []]);
  stop.abort();
});

test("a rolling update shows no outage and fails no command", async (context) => {
  const cluster = await startCluster({ nodes: 1, shards: 1 });
  const next = await startGateway(cluster);
  const network = await networkOf(context, 10, cluster.url);
  const berth = connect({ url: network.url, socket: onSocket });
  context.after(() => [berth.close(), next.kill(), cluster.stop()].at(-1));
  const [seen, calls] = [await watched(berth.counter("a")), []];
  const followed = berth.counter("quiet").follow({ onStatus: (connected, cause) => connected || seen.outages.push(cause.message) }).next();
  const adding = setInterval(() => calls.push(berth.counter("a").add({ by: 1 })), 50);
  context.after(() => clearInterval(adding));
  await until("some commands", () => seen.version > 5);
  network.target = next.url;
  await cluster.gateway.end("SIGTERM");
  clearInterval(adding);
  assert.deepEqual((await Promise.all(calls)).map(({ reply }) => reply), calls.map((_, index) => index + 1));
  await connect({ url: next.url }).counter("quiet").add({ by: 1 });
  await connect({ url: next.url }).counter("a").add({ by: 1 });
  await until("the last state", () => seen.version === calls.length + 1);
  assert.deepEqual([(await followed).value.version, seen.outages], [1, []]);
});

test("watches outlast a restart with an empty cluster", async (context) => {
  const first = await startWorld();
  context.after(first.stop);
  const network = await networkOf(context, 0, first.url);
  const berth = world.as("ann", { url: network.url });
  await berth.tile("a").put({ list: "restarted", place: 1 });
  const seen = await watched(berth.tile("a"));
  berth.watchQuery("tile", { order: "place" }, ({ entities }) => (seen.ids = entities.map(({ id }) => id).join()), { onError: (error) => (seen.error = error) });
  await until("the rows", () => seen.ids === "a");
  await first.stop();
  // A new cluster has no kinds at first.
  const bare = await startCluster({ nodes: 1, shards: 1, gateway: first.auth });
  context.after(bare.stop);
  network.target = bare.url;
  await until("the refusal", () => seen.error ?? seen.outages.some((message) => message.includes("unknown-kind")));
  const second = await startWorld();
  context.after(second.stop);
  network.target = second.url;
  network.cut();
  await second.as("bob").tile("b").put({ list: "restarted", place: 1 });
  await until("the new data", () => seen.error ?? (seen.version === 0 && seen.ids === "b"));
  assert.ifError(seen.error);
});

/** Runs in a page, and returns when its watch has a state. */
async function watchInPage([url, token, socket, follows]) {
  const berth = (await import("/index.js")).connect({ url, token, socket, deadlineMs: 60_000 });
  globalThis.tile = berth.tile("paged");
  for (let index = 0; index < follows; index += 1) void berth.tile(`followed-${index}`).follow().next();
  await new Promise((resolve) => globalThis.tile.watch(resolve));
}

test("commands are answered beside 8 follows, and on the socket in 8 tabs", async (context) => {
  const browser = await launch();
  context.after(() => browser.close());
  const { page, problems } = await openPage(browser);
  for (let count = 0; count < (onSocket ? 8 : 1); count += 1) {
    const tab = count === 0 ? page : await page.context().newPage();
    await tab.goto(site.url);
    await tab.evaluate(watchInPage, [world.url, signedToken(`tab-${count}`), onSocket && undefined, 8]);
  }
  await sleep(1000);
  // A command that had to wait for a connection would pass this limit, because a long poll takes 20 s.
  assert.ok(await page.evaluate(`tile.put({ list: "", place: 1 }, { deadlineMs: 15_000 }).then(({ ok }) => ok)`));
  assert.deepEqual(problems, []);
});

test("nine pages in one tab load, and one that is shown again goes on", async (context) => {
  const browser = await launch({ keepsPages: true });
  context.after(() => browser.close());
  const { page } = await openPage(browser);
  for (let number = 1; number <= 9; number += 1) {
    await page.goto(`${site.url}/?${number}`);
    const loaded = page.evaluate(watchInPage, [world.url, signedToken("ann"), onSocket && undefined, 1]);
    assert.notEqual(await Promise.race([loaded, sleep(20_000, "stuck", { ref: false })]), "stuck", `page ${number}`);
  }
  await page.evaluate(() => {
    globalThis.tile.watch(({ state }) => (globalThis.place = state?.place));
    for (const type of ["pagehide", "pageshow"]) dispatchEvent(new PageTransitionEvent(type, { persisted: true }));
  });
  await world.as("bob").tile("paged").put({ list: "", place: 9 });
  await until("the change", () => page.evaluate("globalThis.place === 9"));
});
