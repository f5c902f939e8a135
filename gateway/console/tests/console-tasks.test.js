// The daily tasks of an operator, in Chromium against real clusters: causes, removals, histories, searches, capacity and failures.

import assert from "node:assert/strict";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { createServer } from "node:http";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, before, describe } from "node:test";
import { connect, parseJson } from "../../../shared/typescript/src/index.js";
import { offScreen, violationsOf } from "../../../loadtests/scenarios/javascript/accessibility.js";
import { launch, startBerth, startCluster, until } from "../../../loadtests/scenarios/javascript/harness.js";
import { card, keyOf, scenarios, secret, sees, signIn } from "./scenarios.js";

const DESKTOP = { width: 1360, height: 860 };
const PHONE = { width: 375, height: 740 };
const SIGN = { text: "", colour: "red", lit: true, serial: 18446744073709551615n, height: null, lines: [], extra: null };

let browser;

describe("tasks in the console", () => {
  before(() => void (browser = launch()));
  after(async () => (await browser).close());
  describe("with entities", withEntities);
  describe("with few roles and a limited feed", withFewRoles);
  describe("with failing nodes", withFailingNodes);
});

const button = (scope, name) => scope.getByRole("button", { name, exact: true });
const inHours = (hours) => new Date(Date.now() + hours * 3_600_000).toISOString();
const texts = async (locator) => (await locator.allInnerTexts()).map((text) => text.replace(/\s+/g, " ").trim());

/** Waits until the elements have these texts. */
async function shows(locator, expected) {
  await until("the texts", async () => assert.deepEqual(await texts(locator), expected) ?? true, 30_000);
}

/** Requires that axe-core finds nothing in both themes, and that everything fits on a phone. */
async function isAccessible(page) {
  for (const [viewport, colorScheme] of [
    [PHONE, "dark"],
    [DESKTOP, "light"],
  ]) {
    await page.setViewportSize(viewport);
    await page.emulateMedia({ colorScheme });
    assert.deepEqual([await violationsOf(page), await offScreen(page)], [[], []], `${page.url()} at ${viewport.width}`);
  }
}

async function transfer(berth, id, to) {
  await berth.entity("account", `${id}-payer`).execute("open");
  await berth.entity("account", `${id}-payer`).execute("deposit", { amountCents: 500 });
  await berth.entity("transfer", id).execute("start", { from: `${id}-payer`, to, amountCents: 70 });
  await berth.entity("transfer", id).get({ until: [["phase", "in", ["completed", "refused"]]] });
}

function withEntities() {
  let cluster, berth, guard;
  /** The requests that the guard has not answered. */
  const alarms = [];
  const archive = mkdtempSync(join(tmpdir(), "berth-archive-"));
  // The zone is not UTC, so that a time which is not converted is wrong.
  const it = scenarios(() => browser, () => cluster, { timezoneId: "Asia/Kolkata" });
  const turnstile = (id) => berth.entity("turnstile", id);
  const local = (time) => new Date(Date.parse(time) + 5.5 * 3_600_000).toISOString().slice(0, 19).replace(/:00$/, "");

  before(async () => {
    guard = createServer((_, response) => alarms.push(response)).listen(0, "127.0.0.1");
    await once(guard, "listening");
    const config = `
      node.endpoints.guard.url = "http://127.0.0.1:${guard.address().port}"
      node.indexes = [{ kind = "cart", on = ["status", "totalCents"] }]`;
    cluster = await startBerth({ program: "examples/browser-kinds", config, args: ["--archive", archive] });
    berth = connect({ url: cluster.url });
    await berth.entity("account", "payee").execute("open");
  });
  after(async () => {
    await cluster.stop();
    guard.close().closeAllConnections();
    rmSync(archive, { recursive: true });
  });

  it("a saga is one timeline, and answers name their senders", async ({ page, visit }) => {
    await Promise.all([transfer(berth, "paid", "payee"), transfer(berth, "bounced", "nobody")]);
    await visit(["entities", "transfer", "paid"]);
    await shows(page.locator(".timeline .cause"), [
      "Answer from account/payee to the message of version 2 · Chain",
      "Answer from account/paid-payer to the message of version 1 · Chain",
      "Chain",
    ]);
    // From a step in the middle, and without the steps of the other transfer.
    await visit(["entities", "account", "payee"]);
    await page.getByRole("link", { name: "Chain of version 2" }).click();
    await shows(page.locator(".chain :is(.who, strong, .cause)"), [
      ...["transfer/paid at version 1", "started", "Command of a client, or a timer"],
      ...["account/paid-payer at version 3", "withdrawn", "Message from transfer/paid in step 1"],
      ...["transfer/paid at version 2", "withdrawn", "Answer from account/paid-payer to the message of step 1"],
      ...["account/payee at version 2", "deposited", "Message from transfer/paid in step 3"],
      ...["transfer/paid at version 3", "completed", "Answer from account/payee to the message of step 3"],
    ]);
    await shows(page.locator(".chain .selected .who"), ["account/payee at version 2"]);
    // A rejection writes no event, but its answer names the account.
    await visit(["entities", "transfer", "bounced"], "?chain=1");
    await shows(page.locator(".chain strong"), ["started", "withdrawn", "withdrawn", "returning", "deposited", "refused"]);
    await sees(page, "Answer from account/nobody to the message of step 3");
    await visit(["entities", "transfer", "bounced"], "?chain=99");
    await sees(page, "There is no event with version 99");
  });

  it("a chain has pending calls, and receivers that send no answer", async ({ page, visit }) => {
    await turnstile("gate").execute("alarm");
    await visit(["entities", "turnstile", "gate"]);
    await sees(card(page, "Pending"), "Call to the endpoint guard");
    await visit(["entities", "turnstile", "gate"], "?chain=1");
    await sees(page.locator(".waiting"), "Call from turnstile/gate to the endpoint guard");
    await isAccessible(page);
    (await until("the call", () => alarms.pop())).end("{}");
    await until("the barrier", () => turnstile("barrier").get());
    await button(page, "Refresh").click();
    await shows(page.locator(".chain :is(strong, .cause)"), [
      ...["alarmed", "Command of a client, or a timer"],
      ...["guarded", "Result of the call, or message to itself, of step 1"],
      ...["turned", "Message from turnstile/gate in step 2"],
    ]);
  });

  it("an entity shows its timer and its messages", async ({ page, visit }) => {
    const pending = card(page, "Pending");
    await berth.entity("reminder", "tea").execute("set", { dueAt: inHours(5) });
    await visit(["entities", "reminder", "tea"]);
    await sees(pending, "Rings in 5 h");
    await berth.entity("reminder", "tea").execute("cancel");
    await sees(pending, "No timer is set");

    await turnstile("a/stuck").execute("jam", { jammed: true });
    await turnstile("pusher").execute("push", { other: "a/stuck" });
    await turnstile("pusher").execute("book", { id: "later", at: inHours(3) });
    await turnstile("stranger").execute("book", { id: "elsewhere", at: inHours(3) });
    const lines = pending.locator(":is(.badge, p:first-child)");
    await visit(["entities", "turnstile", "pusher"]);
    await shows(lines, ["Parked", "Message turn to turnstile/a/stuck", "Postponed", "Message turn to turnstile/later"]);
    await sees(pending, "Runs in 3 h");
    await isAccessible(page);
    await pending.getByRole("link", { name: "turnstile/a/stuck" }).click();
    await shows(lines, ["Parked", "Message turn from turnstile/pusher"]);

    await Promise.all(Array.from({ length: 101 }, () => turnstile("fan").execute("book", { id: "idol", at: inHours(3) })));
    await visit(["entities", "turnstile", "idol"]);
    await sees(pending, "too many timers or messages to show all");
  });

  it("deleting and erasing need a confirmation", async ({ page, visit }) => {
    const [entity, dialog] = [turnstile("doomed"), page.getByRole("dialog")];
    const types = async () => (await entity.history()).events.map(({ type }) => type);
    await entity.execute("jam", { jammed: true });
    await visit(["entities", "turnstile"]);
    await visit(["entities", "turnstile", "doomed"]);
    await button(page, "Delete…").click();
    await page.goBack();
    await dialog.waitFor({ state: "detached" });
    await page.goForward();
    await button(page, "Delete…").click();
    await page.keyboard.press("Enter");
    await dialog.waitFor({ state: "detached" });
    await button(page, "Delete…").click();
    assert.equal(await dialog.getByRole("checkbox").count(), 0);
    await button(dialog, "Delete it").click();
    await dialog.getByLabel("Force it").check();
    assert.deepEqual(await types(), ["jammed"], "Enter keeps it, and so does its kind");
    await button(dialog, "Delete it").click();
    await sees(page.locator(".heading"), "Deleted");
    await dialog.waitFor({ state: "detached" });

    await button(page, "Erase…").click();
    await page.keyboard.type("doom\n");
    assert.deepEqual(await types(), ["jammed", "berth-deleted"]);
    await page.keyboard.type("ed\n");
    await sees(card(page, "Timeline"), "Earlier events are no longer kept");
    assert.deepEqual(await types(), ["berth-deleted"]);
    await sees(page.locator(".heading"), "Erased");
    assert.equal(await button(page, "Undelete…").count(), 0);
  });

  it("a deletion can be undone", async ({ page, visit }) => {
    const [counter, dialog] = [berth.entity("counter", "missed"), page.getByRole("dialog")];
    await counter.execute("add", { by: 3 });
    await counter.delete();
    await visit(["entities", "counter", "missed"]);
    await button(page, "Undelete…").click();
    await dialog.locator("button:not([aria-disabled])", { hasText: "Undelete it" }).click();
    await sees(card(page, "Timeline"), "Undeleted");
    assert.deepEqual((await counter.get()).state, { value: 3 });
    await sees(card(page, "State"), "Undeleted");
    await page.getByRole("link", { name: "Chain of version 3" }).click();
    await sees(card(page, "Chain"), "counter/missed at version 3");
  });

  it("a deletion can be undone, but not the loss of a result", async ({ page, visit }) => {
    const [entity, dialog] = [turnstile("interrupted"), page.getByRole("dialog")];
    await entity.execute("alarm");
    const response = await until("the call", () => alarms.pop());
    await entity.delete({ force: true });
    response.end("{}");
    await visit(["entities", "turnstile", "interrupted"]);
    await button(page, "Undelete…").click();
    await sees(dialog, "Unique values that others have taken");
    await shows(dialog.getByRole("listitem"), ["turnstile/interrupted"]);
    await button(dialog, "Undelete it").click();
    await sees(dialog, "is back");
    await shows(dialog.getByRole("listitem"), ["turnstile/interrupted"]);
    await isAccessible(page);
    await page.keyboard.press("Enter");
    await dialog.waitFor({ state: "detached" });
  });

  it("the state at a time is that of the end of its second", async ({ page, visit }) => {
    const counter = berth.entity("counter", "timed");
    await counter.execute("add", { by: 1 });
    const [{ time }] = (await counter.history()).events;
    await until("the next second", () => local(new Date().toISOString()) !== local(time));
    await counter.execute("add", { by: 1 });
    await visit(["entities", "counter", "timed"]);
    for (const [at, text] of [
      [time, "Version 1 after added"],
      [inHours(-1), "The entity did not exist at that time"],
      [inHours(1), "That time is in the future"],
    ]) {
      await page.getByLabel("At the time").fill(local(at));
      await button(page, "Show").click();
      await sees(card(page, "State"), text);
    }
    await visit(["entities", "counter", "timed"], `?at=${time}`);
    await page.waitForURL(/version=1$/);
  });

  it("a long history is filtered, and exported as text", async ({ page, visit }) => {
    const entity = turnstile("export");
    const attack = '=1+1;=cmd|"x"; @SUM(A1),ü';
    await entity.execute("display", { sign: { ...SIGN, text: attack } });
    for (let batch = 0; batch < 21; batch++) await entity.execute("turn", { times: 1000 });
    await turnstile("x;=1+1").execute("push", { other: "export" });
    await until("the message", async () => (await entity.get()).version === 21_002);
    await visit(["entities", "turnstile", "export"]);
    const timeline = card(page, "Timeline");
    await button(timeline, "Filter").click();
    await page.getByLabel("Text in data or cause").fill("=1+1");
    await page.keyboard.press("Enter");
    await sees(timeline, "1 match in versions 1,003–21,002");
    await timeline.getByRole("link", { name: "Search older" }).click();
    await timeline.getByRole("link", { name: "Version 1: displayed" }).waitFor();

    const exported = async (format, meanwhile) => {
      await button(timeline, "Export…").click();
      await meanwhile?.();
      await page.getByLabel(format).check();
      const [download] = await Promise.all([page.waitForEvent("download"), button(page, "Export").click()]);
      return readFileSync(await download.path(), "utf8");
    };
    const csv = await exported("CSV");
    const [head, first, second, end] = csv.split("\r\n");
    assert.deepEqual([head, end], ["\uFEFFversion,time,type,principal,causation,data", ""]);
    assert.doesNotMatch(csv, /[,;\t\n][\s"]*[=+\-@]/, "no cell begins a formula, whatever the separator");
    assert.equal(parseJson(/"(\{.*)"$/.exec(first)[1].replaceAll('""', '"')).sign.text, attack);
    assert.match(second, /^21002,[^,]+,"turned","entity:turnstile\/x;'=1\+1"/);

    await page.getByLabel("Type").selectOption("displayed");
    await page.getByLabel("From").fill(local(inHours(1)));
    await button(timeline, "Apply").click();
    await sees(timeline, "No event matches");
    await button(timeline, "Remove the filter").click();
    await sees(timeline, "20,978–21,002 of 21,002");
    const events = (await exported("JSON Lines", () => entity.execute("turn", { times: 1 }))).trimEnd().split("\n").map(parseJson);
    assert.deepEqual(events[0], (await entity.history({ limit: 1 })).events[0]);
    assert.ok(events.length === 21_003 && events.every(({ version }, index) => version === index + 1));
  });

  it("a search keeps the prefix, and offers only orders with an index", async ({ page, visit }) => {
    for (const [id, unitPriceCents] of Object.entries({ "eu-1": 300, "eu-2": 100, "eu-3": 200, "us-1": 400 }))
      await berth.entity("cart", id).execute("add-item", { sku: "tea", quantity: 1, unitPriceCents });
    await berth.entity("cart", "eu-3").execute("checkout");
    const [order, ids] = [page.getByLabel("Order"), page.getByRole("rowheader")];
    await visit(["entities", "cart"]);
    await shows(order.locator("option"), ["Order of the ids", "status, ascending", "status, descending"]);
    await page.getByLabel("Id or its beginning").fill("eu-");
    await page.getByLabel("Value").fill("open");
    await button(page, "Filter").click();
    await shows(ids, ["eu-2", "eu-1"]);
    await shows(order.locator("option"), ["Order of the index", "totalCents, ascending", "totalCents, descending"]);
    await order.selectOption("-totalCents");
    await shows(ids, ["eu-1", "eu-2"]);
    await page.getByLabel("Id or its beginning").fill("");
    await button(page, "Search").click();
    await shows(ids, ["us-1", "eu-1", "eu-2"]);
    // No index has this order without the condition.
    await page.getByRole("link", { name: "Remove the condition" }).click();
    await shows(ids, ["eu-1", "eu-2", "eu-3", "us-1"]);

    await page.locator("select[name=field]").selectOption("totalCents");
    await page.locator("select[name=operator]").selectOption("in");
    await page.getByLabel("Value").fill("100, 400");
    await button(page, "Filter").click();
    await shows(ids, ["eu-2", "us-1"]);
  });

  it("the form and its JSON keep what was typed", async ({ page, visit }) => {
    await visit(["entities", "turnstile", "draft"], "?command=display");
    await page.getByLabel("text", { exact: true }).fill("Mind the gap");
    await page.getByLabel("colour").selectOption("green");
    await page.getByLabel("serial").fill(String(SIGN.serial));
    await page.getByLabel("height").fill("tall");
    await button(page, "Write JSON").click();
    const body = page.getByLabel("Body");
    const typed = { text: "Mind the gap", colour: "green", lit: null, serial: SIGN.serial, height: "tall", lines: [""] };
    assert.deepEqual(parseJson(await body.inputValue()), { sign: typed });
    for (const [text, fault] of [
      ["{", "This is not valid JSON"],
      ['{"sign":{"size":1}}', "no place for the value of sign/size"],
    ]) {
      await body.fill(text);
      await button(page, "Use the form").click();
      await sees(page.getByRole("alert"), fault);
      assert.equal(await body.inputValue(), text);
    }
    await body.fill(`{"sign":{"text":"Exit","colour":"red","lit":true,"serial":${SIGN.serial},"lines":["a"]}}`);
    await button(page, "Use the form").click();
    await page.getByLabel("height").fill("2");
    await button(page, "Run display").click();
    await sees(page, "Done, at version 1");
    assert.deepEqual((await turnstile("draft").get()).state.sign, { ...SIGN, text: "Exit", height: 2, lines: ["a"] });
  });

  it("capacity follows the data, and says when a disk is full", async ({ page, visit }) => {
    const report = async () => (await fetch(`${cluster.admin}/console/api/capacity`)).json();
    const sum = async (of) => (await report()).nodes[0].shards.reduce((total, shard) => total + of(shard), 0);
    const figure = (label) => page.locator(".stat", { has: page.getByText(label, { exact: true }) }).locator(".value");
    const keys = await sum((shard) => shard.keys);
    for (let number = 0; number < 10; number++)
      await berth.entity("document", `large-${number}`).execute("put", { value: "x".repeat(300_000) });
    await berth.entity("document", "large-0").delete();
    const pages = await Promise.all((await berth.kinds()).map(({ kind }) => berth.query(kind, { limit: 1000 })));
    await visit(["capacity"]);
    await shows(figure("Entities"), [String(pages.flatMap((each) => each.entities).length)]);
    await shows(figure("Idempotency keys"), [String(keys + 11)]);
    await sees(figure("Data"), /^[3-9](\.\d+)? MiB$/);
    await sees(figure("Age of the backup"), /^\d+ s$/);
    await sees(page, "known after a node's first hour");

    // A real node takes an hour to know its growth.
    const json = await report();
    const disk = { totalBytes: 1000, freeBytes: 250, reusableBytes: 50, reserveBytes: 50, bytesPerDay: 50 };
    json.nodes = [{ ...json.nodes[0], disk, archive: { lagMillis: null, obstacle: null } }];
    await page.route("**/api/capacity", (route) => route.fulfill({ json }));
    await shows(figure("Fullest disk").or(figure("Time left")), ["70 %", "5 days"]);
    await shows(figure("Age of the backup"), ["Incomplete"]);
    await isAccessible(page);
    await page.unroute("**/api/capacity");
  });

  it("every view passes axe-core, and fits on a phone", async ({ page, visit }) => {
    const long = `an-id-without-any-space-${"0123456789".repeat(8)}`;
    await transfer(berth, long, "payee");
    await turnstile(long).execute("jam", { jammed: true });
    await turnstile("sender").execute("push", { other: long });
    await berth.entity("berth-consumer", long).execute("sync", { member: long.slice(0, 64), filter: { kinds: ["cart"] }, from: "start" });
    const entity = ["entities", "transfer", long];
    for (const [path, query, text, opens] of [
      [["cluster"], "", /messages? (is|are) parked/],
      [["capacity"], "", "Largest first"],
      [["entities", "transfer"], "", long],
      [["entities", "cart"], "?where=status:eq:open&prefix=nobody", "Nothing matches"],
      [["entities", "turnstile"], "?create=1&command=display", "Run display"],
      [entity, "?version=2&command=start&text=transfer", "2 matches"],
      [entity, "?chain=2", "5 steps"],
      [entity, "", "completed", "Delete…"],
      [entity, "", "completed", "Erase…"],
      [entity, "", "completed", "Export…"],
      [["feed"], "?kind=transfer", "Answer from"],
      [["consumers"], "", long],
      [["messages"], "", long],
      [["nowhere"], "", "There is no such page"],
    ]) {
      await visit(path, query);
      await sees(page, new RegExp(text));
      if (opens) await button(page, opens).click();
      await isAccessible(page);
      await page.keyboard.press("Escape");
    }
  });
}

function withFewRoles() {
  let cluster, berth;
  const it = scenarios(() => browser, () => cluster);

  before(async () => {
    const config = `
      node.feed.kinds = ["cart"]
      gateway.admin_auth.keys = [${keyOf("monitor", "read")}, ${keyOf("operator", "admin")}]
      gateway.auth.keys = [${keyOf("clerk", "read", "write", "audit")}]`;
    cluster = await startBerth({ config, token: secret("monitor") });
    berth = connect({ url: cluster.url, token: secret("clerk") });
    await berth.entity("cart", "kept").execute("add-item", { sku: "tea", quantity: 1, unitPriceCents: 1 });
  });
  after(() => cluster.stop());

  async function open({ page, visit }, path, query, ...credentials) {
    await visit(path, query);
    await page.reload();
    await signIn(page, ...credentials);
  }

  it("erasing needs its role", async (scene) => {
    const { page } = scene;
    const answered = page.waitForResponse("**/api/pending/**");
    await open(scene, ["entities", "cart", "kept"], "", "operator", "clerk");
    await answered;
    await sees(page, "No timer is set");
    await button(page, "Erase…").click();
    await sees(page.getByRole("dialog"), "lacks the role erase for cart/kept");
    await page.keyboard.press("Escape");
    await button(page, "Delete…").click();
    await button(page, "Delete it").click();
    await sees(page.locator(".timeline li").first(), "berth-deleted");
    await sees(page.locator(".timeline li").first(), "By key:clerk");
  });

  it("the feed opens with the kinds that it has", async (scene) => {
    const { page, visit } = scene;
    await berth.entity("account", "payee").execute("open");
    await transfer(berth, "unfed", "payee");
    await open(scene, ["feed"], "", "operator", "clerk");
    await sees(page.getByRole("rowheader"), "cart/kept");
    await sees(page, "The feed has only cart.");
    assert.equal(await page.getByRole("alert").count(), 0);
    // The answers lead to the accounts.
    await visit(["entities", "transfer", "unfed"], "?chain=1");
    await sees(page, "5 steps in 3 entities");
    await sees(page, "if their kind is not in feed.kinds");
  });

  it("a credential for monitoring sees capacity", async (scene) => {
    const { page, visit } = scene;
    await visit(["capacity"]);
    await page.reload();
    await button(page, "Enter credentials").click();
    await isAccessible(page);
    await open(scene, ["capacity"], "", "monitor");
    await sees(page, "No backup");
    await isAccessible(page);
  });
}

function withFailingNodes() {
  let cluster;
  const it = scenarios(() => browser, () => cluster);

  before(async () => (cluster = await startCluster({ nodes: 3, shards: 3, node: `cluster.replace_after = "1h"` })));
  after(() => cluster.stop());

  it("without a feed, its view says how to get one", async ({ page, visit }) => {
    await visit(["feed"]);
    await sees(page, "The feed is switched off");
  });

  it("long work shows its estimate or its stall", async ({ page, visit }) => {
    const [first, second] = cluster.nodes;
    // Real copies are over too soon, so the answer is changed on its way.
    await page.route("**/console/api/overview", async (route) => {
      const overview = await (await route.fetch()).json();
      const target = overview.cluster.members.find((it) => it.address === second.address).id;
      const work = { node: first.address, shard: null, target: null, secondsLeft: null, stalledSeconds: null };
      const copy = { work: "copy", title: "Copying shard 1", shard: 1, target, unit: "bytes" };
      overview.cluster.progress = [
        { ...work, work: "drain", title: "Draining", unit: "replicas", done: 1, total: 4, stalledSeconds: 20 },
        { ...work, ...copy, done: 2 ** 29, total: 2 ** 31, secondsLeft: 180 },
      ];
      await route.fulfill({ json: overview });
    });
    await visit(["cluster"]);
    await sees(card(page, "Progress"), "1 of 4 replicas, no progress for 20 s");
    await sees(card(page, "Progress"), `Copying shard 1 to ${second.address}`);
    await sees(card(page, "Progress"), "512 MiB of 2 GiB, about 3 min left");
    await isAccessible(page);
  });

  it("nodes show their load, and shifted shards say why", async ({ page, visit }) => {
    const [first, second] = cluster.nodes;
    // A real shift takes minutes of load, so the answer is changed on its way.
    await page.route("**/console/api/overview", async (route) => {
      const overview = await (await route.fetch()).json();
      const view = overview.cluster;
      const [from, to] = [first, second].map(({ address }) => view.members.find((it) => it.address === address).id);
      const nodes = view.members.map(({ id }) => ({ id, percentOfMean: id === from ? 160 : 70, hot: id === from }));
      const shifts = [{ shard: 1, from, to, copied: false, percentOfMean: 205, since: inHours(-1) }];
      await route.fulfill({ json: { ...overview, cluster: { ...view, balance: { paused: null, nodes, shifts } } } });
    });
    await visit(["cluster"]);
    const reason = `${first.address} had 2.05 times the mean load, so ${second.address} became the owner`;
    await sees(card(page, "Load"), `${first.address} has 1.60 times the mean load, and no shard can leave it now`);
    await sees(card(page, "Load"), reason);
    await sees(card(page, "Shards"), reason);
    await shows(page.getByText("0.70 times the mean"), ["0.70 times the mean", "0.70 times the mean"]);
    await isAccessible(page);
    await page.unrouteAll({ behavior: "wait" });
  });

  it("shards say what a dead node means for them", async ({ page, visit }) => {
    const [first, second] = cluster.nodes;
    const [shards, attention] = [card(page, "Shards"), card(page, "Needs attention")];
    await visit(["cluster"]);
    await shows(shards.getByText("In place"), ["In place", "In place", "In place"]);
    await first.kill();
    await shows(shards.locator(".badge"), ["2 of 3 replicas", "2 of 3 replicas", "2 of 3 replicas"]);
    await sees(shards, `Failed over: ${first.address} does not answer`);
    await sees(attention, `${first.address}: it does not answer, so a replica is missing`);
    assert.doesNotMatch(await page.locator("main").innerText(), /In place|and over to/i);
    await isAccessible(page);
    await visit(["capacity"]);
    await sees(page, `Numbers are missing for ${first.address}`);

    await second.kill();
    await visit(["cluster"]);
    await shows(shards.locator(".badge"), ["No quorum", "No quorum", "No quorum"]);
    await sees(attention, "quorum-lost");
    await sees(attention, "No quorum for shards 0, 1, 2 and the system shard");
    for (const node of [first, second]) node.start();
    await shows(shards.getByText("In place"), ["In place", "In place", "In place"]);
  });
}
