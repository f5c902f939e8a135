// The outbox in Chromium's IndexedDB, against a real cluster.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { newPlaceholder } from "../src/temporary.js";
import { openProfile, serveChat } from "./chat/tabs.js";
import { POST, startClub } from "./client-club.js";
import { signedToken } from "./client-world.js";
import { launch, until } from "../../../loadtests/scenarios/javascript/harness.js";

let site, club, browser;
before(async () => {
  site = await serveChat();
  [club, browser] = await Promise.all([startClub({ origin: site.url }), launch()]);
});
after(() => Promise.all([site?.stop(), browser?.close(), club?.stop()]));

async function opened(context, { storage, ...settings } = {}) {
  const world = await openProfile(context, { browser, site, club }, storage);
  const tab = await world.openTab(settings);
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
  await until("the adoption", async () => new Set((await tab.records()).map((record) => record.tab)).size === 1);
  await tab.stores(5);

  await tab.load({ token: undefined, hours: 30 });
  await tab.write("4");
  await tab.set({ token: signedToken("ann") });
  network.setOffline(false);
  await tab.stores(1);
  assert.deepEqual([await texts(), (await posts())[1].place], [[..."1234"], 77]);
  await tab.shows("the refusal", ({ failed }) => String(failed.map(({ error }) => error)) === "RefusedError");
});

test("a page asks before it is left, unless its commands survive reloads", async (context) => {
  const asks = (tab) => tab.page.evaluate('!dispatchEvent(new Event("beforeunload", { cancelable: true }))');
  for (const [settings, isAtRisk] of [[{}, false], [{ outbox: undefined }, true], [{ storage: "forbidden" }, true]]) {
    const { tab, network, goOffline, arrives } = await opened(context, settings);
    await goOffline();
    assert.equal(await asks(tab), false);

    await tab.write("waiting");
    await tab.shows("the command", ({ isPending }) => isPending);
    assert.equal(await asks(tab), isAtRisk, JSON.stringify(settings));
    if (!isAtRisk) {
      await tab.stores(1);
      await tab.load();
      await tab.shows("the restored command", ({ isPending }) => isPending);
      assert.equal(await asks(tab), false);
    }

    network.setOffline(false);
    await arrives("waiting");
    await until("the page to be free", async () => !(await asks(tab)));
  }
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
  const { tab, network, goOffline, openTab, arrives, warnings } = await opened(context);
  await goOffline();
  await tab.write("kept");
  await tab.stores(1);

  await tab.set({ user: undefined, token: undefined });
  await tab.stores(0);
  await until("the warning", () => warnings.some((text) => text.includes("unsent commands (1)")));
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

test("pages without a token count their runs, and keep their order", async (context) => {
  const { tab, network, goOffline, texts } = await opened(context);
  await goOffline();
  for (let count = 1; count <= 5; count += 1) {
    await tab.write(String(count));
    await tab.stores(count);
    await tab.load({ token: undefined, hours: -count });
    await until("the count", () => tab.page.evaluate(`berth.unsent === ${count}`));
  }
  assert.deepEqual((await tab.now()).rows, []);

  await tab.set({ token: signedToken("ann") });
  await tab.shows("the rows", ({ rows }) => rows.map(({ text }) => text).join("") === "54321");
  network.setOffline(false);
  await tab.stores(0);
  assert.deepEqual(await texts(), [..."12345"]);
});

test("a loading list shows only its user's optimistic rows", async (context) => {
  const { tab, goOffline } = await opened(context);
  await goOffline();
  await tab.write("restored");
  await tab.stores(1);

  await tab.load({ onlyList: true });
  await tab.write("new");
  const hasBoth = ({ rows, isLoading }) => isLoading && String(rows.map(({ text }) => text)) === "new,restored";
  await tab.shows("both rows", hasBoth);

  await tab.set({ user: undefined, token: undefined });
  await tab.shows("no row", ({ rows }) => rows.length === 0);
  await tab.set({ user: "ann", token: signedToken("ann") });
  await tab.shows("both rows again", hasBoth);

  await tab.set({ user: "bob", token: signedToken("bob") });
  await tab.write("of Bob");
  await tab.shows("Bob's row", ({ rows }) => String(rows.map(({ text }) => text)) === "of Bob");
});

test("a closed tab's runs go between older and newer ones", async (context) => {
  const { tab, network, goOffline, openTab, texts } = await opened(context);
  const other = await openTab();
  await until("the socket", () => other.page.evaluate("hasSocket()"));
  await goOffline();
  await other.shows("the outage", ({ outage }) => outage);
  for (const [index, writer] of [tab, other, tab, other].entries()) {
    await writer.write(String(index));
    await writer.stores(index + 1);
  }

  await tab.page.close();
  await until("the tab's end", () => other.page.evaluate("navigator.locks.query().then(({ held }) => held.length === 1)"));
  network.setOffline(false);
  await other.stores(0);
  assert.deepEqual(await texts(), [..."0123"]);
});

for (const isCreated of [true, false]) {
  test(`a temporary id outlasts a reload ${isCreated ? "after its creation" : "without a token"}`, async (context) => {
    const { tab, network, goOffline } = await opened(context);
    await goOffline();
    await tab.write("draft");
    await tab.stores(1);
    const post = await tab.shows("the row", ({ rows }) => rows[0].isOptimistic && rows[0].key);
    network.setOffline(!isCreated);
    await tab.stores(isCreated ? 0 : 1);

    await tab.load({ post, token: undefined });
    await tab.page.evaluate("lift(77)");
    await tab.stores(isCreated ? 1 : 2);
    await tab.set({ token: signedToken("ann") });
    network.setOffline(false);
    await tab.shows("the outcome", (now) => now.post?.place === 77 || now.failed.length > 0);
    assert.deepEqual((await tab.now()).failed, []);
  });
}

test("final failures stay listed until they are dismissed", async (context) => {
  const { tab } = await opened(context);
  await tab.write("x".repeat(9001));
  await tab.write("orphan", { prefix: `c/${newPlaceholder()}/` });
  await tab.shows("the failures", ({ failed }) => failed.length === 2);
  const read = () => tab.page.evaluate("failedRuns.map(({ body, error }) => ({ ...error, body, text: error.message }))");
  const failures = await read();
  assert.deepEqual((await tab.records()).map(({ hasFailed }) => hasFailed), [true, true]);
  assert.deepEqual(failures.map(({ isRetryable }) => isRetryable), [false, false]);

  await tab.load();
  await tab.shows("the failures again", ({ failed }) => failed.length === 2);
  assert.deepEqual(await read(), failures);
  await tab.page.evaluate("failedRuns.forEach(({ dismiss }) => dismiss())");
  await tab.stores(0);
});

test("an offline page shows its runs after a refresh has changed the token's claims", async (context) => {
  const { tab, goOffline } = await opened(context);
  await tab.write("x".repeat(9001));
  const stored = async () => (await tab.records())[0]?.identity.fingerprint;
  const first = await until("the fingerprint", stored);
  await tab.set({ token: signedToken("ann", 3600, { shift: "late", uti: "1" }) });
  await until("the next fingerprint", async () => (await stored()) !== first);
  await goOffline();
  await tab.write("waiting");
  await tab.stores(2);

  await tab.load({ token: signedToken("ann", 3600, { shift: "late", uti: "2" }) });
  await tab.shows("both runs", ({ rows, failed }) => rows[0]?.text === "waiting" && failed.length === 1);
});

test("a rejected run is decided again by its own retry, with one effect", async (context) => {
  const { tab, room, texts } = await opened(context);
  await tab.write("not second");
  await until("the rejection", async () => (await tab.records())[0]?.refusal?.rejected);
  await room.write("second");

  await tab.load();
  await tab.shows("the failure", ({ failed }) => failed.length === 1);
  await tab.page.evaluate("Promise.all([failedRuns[0].retry(), failedRuns[0].retry()])");
  assert.deepEqual(await texts(), ["second", "not second"]);
  await tab.stores(0);
});

test("a run keeps its body when the caller reuses the object", async (context) => {
  const { tab, texts, arrives } = await opened(context);
  await tab.page.evaluate("draft = { text: 'not second' }; writeBody(draft); draft.text = 'second'; writeBody(draft)");
  await arrives("second");
  assert.equal(await tab.shows("the failure", ({ failed }) => failed[0]?.text), "not second");

  await tab.page.evaluate("failedRuns[0].retry()");
  assert.deepEqual(await texts(), ["second", "not second"]);
});
