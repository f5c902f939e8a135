// The outbox in Chromium's IndexedDB, against a real cluster.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { openProfile, serveChat } from "./chat/tabs.js";
import { POST, startClub } from "./client-club.js";
import { signedToken } from "./client-world.js";
import { launch, until } from "../../../loadtests/javascript/harness.js";

let site, club, browser;
before(async () => {
  site = await serveChat();
  [club, browser] = await Promise.all([startClub({ origin: site.url }), launch()]);
});
after(() => Promise.all([site?.stop(), browser?.close(), club?.stop()]));

async function opened(context) {
  const world = await openProfile(context, { browser, site, club });
  const tab = await world.openTab();
  await tab.shows("the list", ({ isLoading }) => !isLoading);
  await until("the socket", () => tab.page.evaluate("hasSocket()"));

  const texts = async () => (await world.posts()).map(({ text }) => text);
  const goOffline = () => {
    world.network.setOffline(true);
    return tab.shows("the outage", ({ outage }) => outage);
  };
  return { ...world, tab, texts, goOffline, arrives: (text) => until(text, async () => (await texts()).includes(text)) };
}

/** Adds records, as an earlier page might have. */
function putRecords(tab, records) {
  const put = (given) =>
    new Promise((resolve) => {
      indexedDB.open("berth-outbox chat").addEventListener("success", ({ target }) => {
        const transaction = target.result.transaction("commands", "readwrite");
        given.forEach((record) => transaction.objectStore("commands").put(record));
        transaction.addEventListener("complete", () => resolve(target.result.close()));
      });
    });
  return tab.page.evaluate(put, records);
}

test("messages and a correction survive reloads in their order", async (context) => {
  const { tab, network, goOffline, texts, posts } = await opened(context);
  await goOffline();
  for (const text of ["x".repeat(9001), "1", "2"]) await tab.write(text);
  await tab.shows("the optimistic row", ({ rows }) => rows[0].text === "2");
  await tab.page.evaluate("lift(77)");
  await tab.stores(4);

  // Without a token, this page cannot take the earlier commands before it has a new one.
  await tab.load({ token: undefined });
  await tab.write("3");
  await tab.set({ token: signedToken("ann") });
  await until("the adoption", () => tab.page.evaluate("berth.unsent === 5"));
  await tab.stores(5);

  await tab.load({ token: undefined, hours: 30 });
  await tab.write("4");
  await tab.set({ token: signedToken("ann") });
  network.setOffline(false);
  await tab.stores(0);
  assert.deepEqual([await texts(), (await posts())[1].place], [[..."1234"], 77]);
  await tab.shows("the refusal", ({ failed }) => String(failed.map(({ error }) => error)) === "RefusedError");
});

test("a sent command is repeated after 11 hours, and stays listed after 13", async (context) => {
  for (const hours of [11, 13]) {
    const { tab, network, goOffline, texts, arrives } = await opened(context);
    network.isDeaf = true;
    await tab.write("doubtful");
    await arrives("doubtful");
    await goOffline();
    await tab.write("behind");
    await tab.stores(2);

    await tab.load({ hours });
    network.setOffline((network.isDeaf = false));
    if (hours === 13) {
      await until("the failures", async () => (await tab.records()).every(({ hasFailed }) => hasFailed));
      await tab.load({ hours });
      await tab.shows("both", ({ failed }) => String(failed.map(({ error }) => error)) === "UnknownOutcomeError,NotSentError");
      assert.deepEqual(await texts(), ["doubtful"]);
      await tab.page.evaluate("failedRuns[0].dismiss(), failedRuns[1].retry()");
    }

    await tab.stores(0);
    const rows = await tab.page.evaluate("renders.flatMap(({ rows }) => rows)");
    assert.deepEqual(await texts(), ["doubtful", "behind"]);
    assert.ok(!rows.some(({ text, isOptimistic }) => text === "doubtful" && isOptimistic));
  }
});

test("stored commands wait for their own user", async (context) => {
  const { tab, network, goOffline, posts, arrives } = await opened(context);
  await goOffline();
  await tab.write("of Ann");
  await tab.stores(1);

  for (const user of ["bob", "ann"]) {
    await tab.load({ user, token: signedToken("bob") });
    network.setOffline(false);
    await tab.write(`called ${user}`);
    await arrives(`called ${user}`);
    await tab.stores(1);
    assert.ok(!JSON.stringify(await tab.page.evaluate("renders")).includes("of Ann"));
  }

  await tab.load();
  await tab.stores(0);
  assert.deepEqual((await posts()).map(({ by, text }) => `${by} ${text}`), ["jwt:bob called bob", "jwt:bob called ann", "jwt:ann of Ann"]);
});

test("records of version 1 need the gateway's name for their user, and expire", async (context) => {
  const { tab, room, texts, arrives } = await opened(context);
  const record = (name, user, principal, days) => ({
    name,
    tab: "ended",
    sequence: 1,
    user,
    identity: { principal, fingerprint: "of other claims" },
    kind: POST,
    command: "write",
    body: `{"text":"${name}"}`,
    options: { idempotencyKey: name, prefix: room.prefix },
    isKeyMade: true,
    madeAt: Date.now() - days * 86_400_000,
  });
  await until("the database", () => tab.page.evaluate("indexedDB.databases().then(({ length }) => length)"));
  await tab.page.reload();
  const records = [["own", "ann", "jwt:ann", 8], ["namesake", "ann", "jwt:other", 0], ["old", "bob", "jwt:bob", 8], ["young", "bob", "jwt:bob", 6]];
  await putRecords(tab, records.map((each) => record(...each)));

  await tab.load();
  await arrives("own");
  await tab.stores(2);
  assert.deepEqual([await texts(), (await tab.records()).map(({ name }) => name)], [["own"], ["namesake", "young"]]);
});

test("a sign-out deletes records, and closing the client keeps them", async (context) => {
  const { tab, network, goOffline, openTab, arrives } = await opened(context);
  await goOffline();
  await tab.write("kept");
  await tab.stores(1);

  await tab.set({ user: undefined, token: undefined });
  await tab.stores(0);
  await tab.set({ user: "ann", token: signedToken("ann") });
  await tab.stores(1);

  await openTab();
  await tab.page.evaluate("berth.close()");
  network.setOffline(false);
  await arrives("kept");
});

test("deadlines and replacements hold across a reload", async (context) => {
  const { tab, network, goOffline, room } = await opened(context);
  await goOffline();
  await tab.page.evaluate("[5, 6, 7].forEach((place) => lift(place, { latest: 'place' }))");
  await tab.write("urgent", { deadlineMs: 600_000 });
  await tab.stores(2);

  await tab.load({ hours: 1 });
  network.setOffline(false);
  await tab.stores(1);
  await tab.shows("the failure", ({ failed }) => failed[0]?.text === "urgent");
  assert.deepEqual((await room.stored()).map(({ version, state }) => [version, state.place]), [[2, 7]]);
});
