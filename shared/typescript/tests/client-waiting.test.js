// Temporary ids and the signals of removed members, against a real cluster.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { watchBroadcasts, watchPages, watchPresence } from "../src/index.js";
import { useCommand, useCreate, useEntity, usePages } from "../src/react.js";
import { POST, ROOM, postsOf, startClub } from "./client-club.js";
import { mount } from "./client-mount.js";
import { until } from "../../../loadtests/scenarios/javascript/harness.js";

let club;
before(async () => (club = await startClub()));
after(() => club?.stop());

const optimistic = (rows, { id, isCreation, body }) =>
  isCreation ? [{ id, state: body }, ...rows] : rows.map((row) => (row.id === id ? { ...row, state: { ...row.state, ...body } } : row));

/** A page that is offline, and opens the first row that it shows. */
async function offlinePage(context, socket) {
  const [room, network] = [await club.room(), await club.network(context)];
  const berth = club.as("ann", { url: network.url, socket });
  context.after(berth.close);

  let post = null;
  const page = mount(context, () => {
    const list = usePages(berth, POST, postsOf(room.id, 10), { optimistic });
    if (list.rows[0]) post ??= berth.entity(POST, list.rows[0].id);
    return { list, write: useCreate(berth, POST, "write"), lift: useCommand(post, "lift"), view: useEntity(post) };
  });
  await page.shows("the list", ({ list }) => !list.loading);
  network.setOffline(true);
  await page.shows("the outage", ({ list }) => list.outage);
  return { room, network, page };
}

test("a command and a view follow an optimistic row to its real id", async (context) => {
  for (const socket of [true, false]) {
    const { room, network, page } = await offlinePage(context, socket);
    void page.now().write.run({ text: "a" }, { prefix: room.prefix });
    await page.shows("the row", ({ list }) => list.rows.length === 1);
    const lifted = page.now().lift.run({ place: 9 });
    await page.shows("the correction", ({ list }) => list.rows[0].state.place === 9);

    const since = page.all.length;
    network.setOffline(false);
    assert.equal((await lifted).version, 2);
    await page.shows("the real row", ({ list, view }) => !list.rows[0].optimistic && view.state?.place === 9);
    const shown = page.all.slice(since - 1).map(({ list }) => String(list.rows.map(({ key, state }) => [key, state.place])));
    assert.equal(new Set(shown).size, 1, String(shown));
    assert.ok(page.all.slice(since).every(({ view }) => view.loading || view.state));
  }
});

test("a failed creation fails its commands until both are repeated", async (context) => {
  const [{ room, network, page }, creating] = [await offlinePage(context), new AbortController()];
  void page.now().write.run({ text: "a" }, { prefix: room.prefix, signal: creating.signal });
  await page.shows("the row", ({ list }) => list.rows.length === 1);
  const lifted = page.now().lift.run({ place: 9 });

  creating.abort();
  assert.equal((await lifted).error.name, "NotSentError");

  network.setOffline(false);
  await Promise.all([page.now().write.retry(), page.now().lift.retry()]);
  await page.shows("the real row", ({ view }) => view.state?.place === 9);
});

test("children, references, lists and joins get the real id too", async (context) => {
  const network = await club.network(context);
  const berth = club.as("ann", { url: network.url });
  context.after(berth.close);
  let rooms, posts, others;
  watchPages(berth, ROOM, { where: [["@parent", "eq", "c"]] }, ({ rows }) => (rooms = rows), { optimistic });
  await until("the rooms", () => rooms);

  network.isDeaf = true;
  const opening = berth.createEntity(ROOM, "open", {}, { prefix: "c/" });
  const { id } = await until("the row", () => rooms.find((row) => row.optimistic));
  const writing = berth.createEntity(POST, "write", { text: id }, { prefix: `${id}/` });
  watchPages(berth, POST, postsOf(id, 10), ({ rows }) => (posts = rows));
  watchPresence(berth.entity(ROOM, id), { round: 1 }, () => {}, { onRefused() {} });
  network.cut();
  network.isDeaf = false;

  const [real] = await Promise.all([opening, writing]);
  watchPresence(club.as("bob").entity(ROOM, real.id), undefined, (presence) => ({ others } = presence));
  await until("the post and Ann", () => posts[0].state.text === real.id && others.length === 1);
  await assert.rejects(club.as("ann").entity(ROOM, id).open(), /temporary id/);
});

test("a removed member gets no later signal, and is let in again", async () => {
  const [{ id }, admin] = [await club.room(), club.as("cy", { socket: true }).club("c")];
  const [ann, bob, cy] = ["ann", "bob", "cy"].map((name) => club.as(name).entity(ROOM, id));
  const [ofBob, ofCy] = [bob, cy].map((room) => {
    const heard = new Set();
    watchPresence(room, undefined, ({ others }) => others.forEach(({ value }) => heard.add(value.round)));
    watchBroadcasts(room, "wave", ({ data }) => heard.add(data.round));
    return heard;
  });
  const [presence, waves] = [watchPresence(ann, { round: 0 }, () => {}), watchBroadcasts(ann, "wave", () => {})];

  for (let round = 1; round <= 8; round += 1) {
    presence.set({ round });
    await until("Bob to hear Ann", () => ofBob.has(round));

    // The watch of a busy entity lags further behind.
    for (let count = 0; count < 10; count += 1) await admin.staff({ members: ["jwt:ann", "jwt:bob", "jwt:cy"] });
    await admin.staff({ members: ["jwt:ann", "jwt:cy"] });
    waves.send({ round: -round });
    presence.set({ round: -round });
    await until("Cy to hear Ann", () => ofCy.has(-round));

    presence.set({ round: 0 });
    ofCy.clear();
    await until("the secret to be gone", () => ofCy.has(0));
    await admin.staff({ members: ["jwt:ann", "jwt:bob", "jwt:cy"] });
  }
  assert.deepEqual([...ofBob].filter((round) => round < 0), []);
});
