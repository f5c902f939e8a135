// A chat with React in Chromium, against a real cluster: tunnels, missing tokens, other users, slow networks, tabs and failovers.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { serveChat } from "./chat/tabs.js";
import { NO_PLACES, POST, ROOM, startClub } from "./client-club.js";
import { signedToken } from "./client-world.js";
import { launch, openPage, until } from "../../../loadtests/scenarios/javascript/harness.js";

const TOKENS = { ann: signedToken("ann"), bob: signedToken("bob") };
let site, club, browser;

before(async () => {
  site = await serveChat();
  [club, browser] = await Promise.all([startClub({ origin: site.url }), launch()]);
});

after(() => Promise.all([site?.stop(), browser?.close(), club?.stop()]));

/** Opens the chat in a new profile, or in a further tab of `beside`. chat/page.js describes the settings. */
async function openChat(context, settings, beside) {
  const { page, problems } = beside ? { page: await beside.page.context().newPage(), problems: [] } : await openPage(browser);
  if (!beside) context.after(() => page.context().close().then(() => assert.deepEqual(problems, [])));
  await page.goto(site.url);
  await page.evaluate((given) => globalThis.start(given), { url: club.url, token: TOKENS.ann, user: "ann", limit: 20, ...settings });
  const now = () => page.evaluate("renders.at(-1)");
  const chat = {
    page,
    now,
    renders: () => page.evaluate("renders"),
    shows: (what, holds) => until(what, async () => holds(await now())),
    write: (text) => page.evaluate((said) => globalThis.write(said), text),
    set: (change) => page.evaluate((given) => void Object.assign(globalThis.session, given), change),
    load: (length) => until(`${length} rows`, () => page.evaluate(`renders.at(-1).rows.length >= ${length} || loadMore()`)),
  };
  await chat.shows("the first data", ({ isLoading }) => !isLoading);
  return chat;
}

async function goOffline(network, chat) {
  network.setOffline(true);
  await chat.shows("the outage", ({ outage }) => outage);
}

const textsOf = (posts) => posts.map(({ state }) => state.text);

/** Checks that no render has half a command, a row twice, or lacks a row of the one before. */
function assertWhole(renders) {
  for (const [index, { count, total, rows }] of renders.entries()) {
    const keys = new Set(rows.map(({ key }) => key));
    const own = rows.map(({ text }) => text).filter((text) => text !== "earlier");
    assert.deepEqual([keys.size, new Set(own).size], [rows.length, own.length], `render ${index} has a row twice`);
    assert.ok(renders[index - 1]?.rows.every(({ key }) => keys.has(key)) ?? true, `render ${index} has lost a row`);
    if (count !== undefined && total !== undefined) assert.equal(count, total, `render ${index} has half a command`);
  }
}

test("eight offline messages arrive once and in order, after their room, despite an invalid one and a missing token", async (context) => {
  const network = await club.network(context, 20);
  const chat = await openChat(context, { url: network.url, room: "c/new" });
  await goOffline(network, chat);
  await chat.page.evaluate("openRoom()");
  const texts = [..."12345678"];
  for (const text of ["x".repeat(9001), ...texts]) await chat.write(text);
  await chat.set({ token: undefined });
  await chat.shows("nothing of the user", ({ rows, isPending }) => rows.length === 0 && !isPending);
  // A plain call would have given up by then.
  await sleep(32_000);
  await chat.set({ token: TOKENS.ann });
  network.setOffline(false);
  await chat.shows("all messages", ({ rows, isPending }) => rows.length === 8 && !isPending);
  const stored = await club.as("bob").query(POST, { where: [["@parent", "eq", "c/new"]], order: "number", states: true });
  assert.deepEqual([textsOf(stored.entities), (await chat.now()).failed.map(({ error }) => error)], [texts, ["RefusedError"]]);
});

test("a doubtful command is repeated after 11 hours, and only listed after 13", async (context) => {
  for (const [hours, expected] of [[11, []], [13, ["UnknownOutcomeError", "NotSentError"]]]) {
    const [room, network] = [await club.room(), await club.network(context)];
    const chat = await openChat(context, { url: network.url, room: room.id });
    network.isDeaf = true;
    await chat.write("doubtful");
    await until("its effect", async () => (await room.stored()).length === 1);
    await goOffline(network, chat);
    await chat.write("behind");
    await chat.page.clock.setSystemTime(Date.now() + hours * 3_600_000);
    network.setOffline((network.isDeaf = false));
    await chat.shows("the outcomes", ({ isPending, outage }) => !isPending && !outage);
    const stored = hours === 11 ? ["doubtful", "behind"] : ["doubtful"];
    assert.deepEqual([(await chat.now()).failed.map(({ error }) => error), textsOf(await room.stored())], [expected, stored]);
  }
});

test("Ann's 60 rows survive a failing token offline, and Bob neither sees nor sends her input", async (context) => {
  for (const isNamed of [false, true]) {
    const [room, network] = [await club.room(70), await club.network(context)];
    const chat = await openChat(context, { url: network.url, room: room.id, isNamed });
    await chat.load(60);
    await goOffline(network, chat);
    await chat.set({ throws: true });
    await chat.write("of Ann");
    await sleep(3000);
    assert.deepEqual([(await chat.now()).rows.length, (await chat.now()).count], [61, 70]);
    await chat.set({ throws: false, token: TOKENS.bob, user: "bob" });
    await chat.shows("nothing of Ann", ({ rows }) => rows.length === 0);
    const since = (await chat.renders()).length;
    network.setOffline(false);
    await chat.write("of Bob");
    await chat.shows("Bob's list", ({ rows, isPending }) => rows.length >= 20 && !isPending);
    assert.ok(!JSON.stringify((await chat.renders()).slice(since)).includes("of Ann"));
    assert.deepEqual((await room.stored()).slice(70).map(({ state }) => `${state.by} ${state.text}`), ["jwt:bob of Bob"]);
  }
});

test("no loaded row flickers, and a lost answer doubles none", async (context) => {
  const [room, network] = [await club.room(60), await club.network(context, 20)];
  const chat = await openChat(context, { url: network.url, room: room.id });
  await chat.load(60);
  for (const [index, { id }] of (await room.stored()).slice(20, 40).entries()) await room.lift(id, 100 + index);
  for (let index = 0; index < 5; index += 1) await room.write();
  network.isDeaf = true;
  await chat.write("once");
  await until("its effect", async () => (await room.stored()).length === 66);
  network.cut();
  network.isDeaf = false;
  await chat.shows("all rows", ({ rows }) => rows.length === 66 && rows.every(({ isOptimistic }) => !isOptimistic));
  assertWhole(await chat.renders());
});

test("a new row costs less than three times its size", async (context) => {
  const [room, network] = [await club.room(100, "x".repeat(200)), await club.network(context)];
  const chat = await openChat(context, { url: network.url, room: room.id, limit: 100, onlyList: true });
  const before = network.bytesDown;
  for (let count = 101; count <= 120; count += 1) {
    await room.write();
    await chat.shows("the new row", ({ rows }) => rows.length === count);
  }
  const ratio = (network.bytesDown - before) / 20 / JSON.stringify((await room.stored())[0]).length;
  context.diagnostic(`a new row costs ${ratio.toFixed(2)} times its size`);
  assert.ok(ratio < 3);
});

test("420 kB load at 50 kB/s without an outage", async (context) => {
  const [room, network] = [await club.room(50, "x".repeat(8300)), await club.network(context, 150, 50_000)];
  const chat = await openChat(context, { url: network.url, room: room.id, limit: 50, onlyList: true });
  const read = ([kind, id]) => globalThis.berth.query(kind, { where: [["@parent", "eq", id]], order: "number", states: true });
  const { entities } = await chat.page.evaluate(read, [POST, room.id]);
  assert.deepEqual([(await chat.now()).rows.length, entities.length, (await chat.renders()).filter(({ outage }) => outage)], [50, 50, []]);
  assert.ok(network.bytesDown < 2 * 480_000, "a transfer was started again");
});

test("eight tabs load 31 queries each, and survive a restart and a rollback", async (context) => {
  const [room, tabs] = [await club.room(5), []];
  while (tabs.length < 8) tabs.push(await openChat(context, { room: room.id, counts: 29 }, tabs[0]));
  const allShow = (what, holds) => Promise.all(tabs.map((tab) => tab.shows(what, holds)));
  const allFollow = async (length) => {
    await until("a new post", () => room.write());
    await allShow(`${length} posts`, ({ rows, counts, error }) => rows.length === length && counts.every((count) => count === length) && !error);
  };
  await allFollow(6);
  await club.gateway.kill();
  club.gateway.start();
  await allFollow(7);
  await club.deploy(NO_PLACES);
  await allShow("the missing index", ({ outage, error }) => outage ?? error);
  await club.deploy();
  await allFollow(8);
});

test("frames keep arriving whole under steady writes and a failover", async (context) => {
  const cluster = await startClub({ nodes: 3, origin: site.url });
  context.after(cluster.stop);
  const room = await cluster.room(1);
  const author = await openChat(context, { url: cluster.url, room: room.id, limit: 100 });
  const observer = await openChat(context, { url: cluster.url, room: room.id, limit: 100, token: TOKENS.bob });
  await author.page.evaluate(() => void (globalThis.timer = setInterval(() => globalThis.write(`at ${performance.now()}`), 100)));
  const progress = async () => {
    const { count } = await observer.now();
    await observer.shows("further posts", (now) => now.count >= count + 20);
  };
  await progress();
  const { shards } = await (await fetch(`${cluster.admin}/v1/cluster/shards`)).json();
  await cluster.nodes.find(({ id }) => id === shards[0].owner).kill();
  await progress();
  await author.page.evaluate("clearInterval(timer)");
  await author.shows("the last outcome", ({ isPending }) => !isPending);
  const { state } = await cluster.as("bob").entity(ROOM, room.id).get();
  for (const chat of [author, observer]) {
    await chat.shows("all posts", ({ rows, failed }) => rows.length === state.count && failed.length === 0);
    assertWhole(await chat.renders());
  }
});
