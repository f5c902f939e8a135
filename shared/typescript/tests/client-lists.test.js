// Live pages, histories, presence and broadcasts against a real cluster, through the hooks.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { useBroadcast, useHistory, usePages, usePresence } from "../src/react.js";
import { mount } from "./client-mount.js";
import { seeded, serveNetwork } from "./client-servers.js";
import { signedToken, startWorld } from "./client-world.js";
import { full, until } from "../../../loadtests/scenarios/javascript/harness.js";

let world;
before(async () => (world = await startWorld()));
after(() => world?.stop());

test("a list sends one page for an insert, never empties, and equals a fresh query after splits", async (context) => {
  const [size, pages] = full ? [50, 10] : [5, 4];
  const [network, writer, random] = [await serveNetwork(world.url), world.as("bob"), seeded(5)];
  context.after(network.stop);
  const put = (id, place, list = "long") => writer.tile(`long-${id}`).put({ list, place });
  for (let page = 0; page < pages; page += 1) await Promise.all(Array.from({ length: size }, (_, row) => put(page * size + row, (page * size + row) * 1000)));
  const [berth, query] = [world.as("ann", { url: network.url }), { where: [["list", "eq", "long"]], order: "place" }];
  const { all, now, shows } = mount(context, () => usePages(berth, "tile", { ...query, limit: size }));
  for (let page = 1; page <= pages; page += 1) {
    await shows(`page ${page}`, ({ rows, loadingMore }) => rows.length === page * size && !loadingMore);
    if (page < pages) now().loadMore();
  }
  const pageBytes = JSON.stringify(now().rows.slice(0, size + 1)).length;
  // Over HTTP, a last new stream may still be sending all pages.
  const sent = await until("an insert that sends one page", async () => {
    const before = network.bytesDown;
    await put("new", size * 1000 + 1);
    await shows("the insert", ({ rows }) => rows.length === pages * size + 1);
    const bytes = network.bytesDown - before;
    await put("new", 0, "other");
    await shows("the removal", ({ rows }) => rows.length === pages * size);
    return bytes < 1.5 * pageBytes + 200 && bytes;
  });
  context.diagnostic(`an insert sent ${sent} bytes, and a page has ${pageBytes}`);

  // One page gets more rows than its limit, while others move and leave.
  await Promise.all(Array.from({ length: size * 4 }, (_, row) => put(`dense-${row}`, 1 + row)));
  for (let round = 0; round < size; round += 1) await put(Math.floor(random() * size * pages), Math.floor(random() * size * 2000), round % 2 ? "long" : "other");
  const fresh = (await writer.query("tile", { ...query, limit: 1000 })).entities;
  await shows("the fresh rows", ({ rows, hasMore, loadMore }) => (hasMore ? void loadMore() : JSON.stringify(rows) === JSON.stringify(fresh)));
  const shown = all.slice(all.findIndex(({ loading }) => !loading));
  assert.ok(shown.every(({ rows, outage }) => rows.length >= size && new Set(rows.map(({ id }) => id)).size === rows.length && !outage));
});

test("a history begins with the last events, follows, and loads older ones", async (context) => {
  let token = signedToken("ann");
  const [tile, writer] = [world.as("ann", { token: () => token }).tile("told"), world.as("bob").tile("told")];
  const places = ({ events }) => events.map(({ data }) => data.place).join("");
  const empty = mount(context, () => useHistory(tile, { last: 3 }));
  await empty.shows("no events", ({ loading, hasMore }) => !loading && !hasMore);
  await Promise.all([1, 2, 3, 4, 5, 6, 7].map((place) => writer.put({ list: "", place })));
  await empty.shows("all events", (list) => places(list) === "1234567");
  const { now, shows } = mount(context, () => useHistory(tile, { last: 3 }));
  await shows("the last three", (list) => places(list) === "567" && list.hasMore);
  await writer.put({ list: "", place: 8 });
  for (const [expected, hasMore] of [["2345678", true], ["12345678", false]]) {
    now().loadMore();
    await shows(expected, (list) => places(list) === expected && list.hasMore === hasMore && !list.loadingMore);
  }
  token = signedToken("cy");
  await shows("the next user's list", (list) => places(list) === "678");
});

test("the next user is not shown with the previous one's value", async (context) => {
  await world.as("bob").tile("shared").put({ list: "", place: 0 });
  let [token, x] = [signedToken("bob"), 1];
  const [own, seen] = [world.as("", { token: () => token, socket: undefined }), world.as("ann", { socket: undefined })];
  mount(context, () => usePresence(own.tile("shared"), { x }));
  const ann = mount(context, () => usePresence(seen.tile("shared")));
  await ann.shows("Bob", ({ others }) => others[0]?.value.x === 1);
  [token, x] = [signedToken("cy"), 2];
  await ann.shows("Cy", ({ others }) => others.some(({ user }) => user === "jwt:cy"));
  assert.ok(ann.all.flatMap(({ others }) => others).every(({ user, value }) => value.x === (user === "jwt:cy" ? 2 : 1)));
});

test("members see each other's values and broadcasts until they go", async (context) => {
  await world.as("bob").tile("met").put({ list: "", place: 0 });
  const [waves, refusals] = [[], []];
  const onRefused = ({ code }) => refusals.push(code);
  const [ann, bob] = ["ann", "bob"].map((user) => {
    const tile = world.as(user, { socket: undefined }).tile("met");
    const onWave = (wave) => waves.push([user, wave]);
    return mount(context, () => ({ ...usePresence(tile, { x: 0 }, { onRefused }), wave: useBroadcast(tile, "wave", onWave, { onRefused }) }));
  });
  for (const page of [ann, bob]) await page.shows("the other", ({ others }) => others.length === 1);
  for (let x = 1; x <= 100; x += 1) bob.now().set({ x });
  await ann.shows("the last value", ({ others: [{ user, value }] }) => user === "jwt:bob" && value.x === 100);
  assert.ok(bob.now().wave({ hand: "left" }) && bob.now().wave({ hand: 5 }));
  await until("the wave and the refusal", () => waves.length > 0 && refusals.length > 0);
  assert.deepEqual([waves, refusals], [[["ann", { user: "jwt:bob", data: { hand: "left" } }]], ["invalid-request"]]);
  bob.unmount();
  await ann.shows("nobody", ({ others }) => others.length === 0);
});
