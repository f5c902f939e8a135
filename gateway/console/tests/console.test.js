// Tests of the console, in Chromium against real clusters.

import assert from "node:assert/strict";
import { readdirSync } from "node:fs";
import { join } from "node:path";
import { after, before, describe } from "node:test";
import { connect } from "../../../shared/typescript/src/index.js";
import { freePorts, full, launch, root, startBerth, startCluster, until } from "../../../loadtests/scenarios/javascript/harness.js";
import { card, keyOf, scenarios, secret, sees, signIn } from "./scenarios.js";

const MARKUP = `<img src=x onerror="alert(1)"><script>alert(2)</script>'&amp;/ ?#%41@1.0`;
const LARGEST = 18446744073709551615n;

let browser;

// The tests mostly wait for polls, so those of different clusters run side by side, unless the wall clock counts.
describe("the console", { concurrency: !full }, () => {
  before(() => void (browser = launch()));
  after(async () => (await browser).close());
  describe("of one node", { concurrency: false }, ofOneNode);
  describe("with credentials", { concurrency: false }, withCredentials);
  describe("of four nodes", { concurrency: false }, ofFourNodes);
});

const focused = (page) =>
  page.evaluate(() => document.activeElement.getAttribute("aria-label") ?? document.activeElement.textContent);

async function tabTo(page, locator) {
  await locator.waitFor();
  const target = await locator.elementHandle();
  for (let presses = 0; presses < 80; presses++) {
    if (await target.evaluate((element) => element === document.activeElement)) return;
    await page.keyboard.press("Tab");
  }
  assert.fail(`Tab does not reach ${locator}`);
}

/**
 * Requires that `action` takes less than a second of the page's processor time, which does not depend on the machine's
 * load, and few calls. With --full, the same limit applies to the wall clock.
 */
async function withinASecond(page, note, what, action) {
  const session = await page.context().newCDPSession(page);
  await session.send("Performance.enable", { timeDomain: "threadTicks" });
  const busyMs = async () =>
    (await session.send("Performance.getMetrics")).metrics.find(({ name }) => name === "TaskDuration").value * 1000;
  const calls = new Set();
  const count = (request) => request.url().includes("/api/") && calls.add(request.url());
  page.on("request", count);
  const [busyBefore, start] = [await busyMs(), Date.now()];
  await action();
  await page.evaluate(() => new Promise((painted) => requestAnimationFrame(() => setTimeout(painted))));
  const [wall, busy] = [Date.now() - start, Math.round((await busyMs()) - busyBefore)];
  page.off("request", count);
  await session.detach();
  note(`${what}: ${wall} ms, of which the page computed ${busy} ms, with ${calls.size} different calls`);
  assert.ok(busy > 0 && busy < 1000 && calls.size <= 10 && (!full || wall < 1000), what);
}

function ofOneNode() {
  let cluster, berth;
  const it = scenarios(() => browser, () => cluster);
  const turnstile = (id) => berth.entity("turnstile", id);
  const parked = async () => (await (await fetch(`${cluster.admin}/console/api/messages`)).json()).parked;

  async function park(from, to) {
    await turnstile(to).execute("jam", { jammed: true });
    await turnstile(from).execute("push", { other: to });
    await until("a parked message", async () => (await parked()).some((message) => message.to === `turnstile/${to}`));
  }

  before(async () => {
    const config = `
      node.zone = "<i>zone</i>"
      node.indexes = [{ kind = "turnstile", on = ["turns"], with = ["sign.text"] }]
      node.endpoints.guard.url = "http://127.0.0.1:${await freePorts(1)}"`;
    cluster = await startBerth({ program: "examples/browser-kinds", config });
    berth = connect({ url: cluster.url });
  });
  after(() => cluster.stop());

  it("empty views and wrong links say what to do", async ({ page, visit }) => {
    await page.goto(cluster.admin);
    await sees(page, "Healthy");
    const expected = [
      [["entities", "cart"], "", "No cart exists yet"],
      [["entities", "cart"], "?prefix=nobody", "Nothing matches"],
      [["entities", "cart"], "?where=totalCents:gt:1", "[[indexes]]"],
      [["entities", "cart", "nobody"], "", "Does not exist yet"],
      [["entities", "kart", "x"], "", "Unknown kind"],
      [["entities", "cart", ".."], "", "No entity can have this name"],
      [["entities", "cart", "a", "b"], "", "There is no such page"],
      [["feed"], "", "No events yet"],
      [["consumers"], "", "No consumer groups yet"],
      [["messages"], "", "No parked messages"],
    ];
    for (const [path, query, text] of expected) {
      await visit(path, query);
      await sees(page, text);
    }
  });

  it("a new entity gets a generated id", async ({ page, visit }) => {
    await visit(["entities", "account"]);
    await page.getByRole("link", { name: "New", exact: true }).click();
    await page.getByRole("link", { name: "open", exact: true }).click();
    await page.getByRole("button", { name: "Run open" }).click();
    await page.waitForURL(/account\/[0-9a-f]{32}$/);
    assert.equal((await berth.account(page.url().slice(-32)).get()).state.open, true);
  });

  it("markup stays text in every view", async ({ page, visit, problems }) => {
    const [sender, receiver] = [`from ${MARKUP}`, `to ${MARKUP}`];
    const sign = {
      text: MARKUP,
      colour: "red",
      lit: true,
      serial: 1,
      lines: [],
      extra: { [MARKUP]: 1, constructor: 2 },
    };
    await turnstile(sender).execute("display", { sign });
    await turnstile(sender).execute("push", { other: receiver });
    await until("the message", () => turnstile(receiver).get());
    await park(sender, `jammed ${MARKUP}`);
    await berth
      .entity("berth-consumer", MARKUP)
      .execute("sync", { member: "<b>member</b>", filter: { kinds: ["cart"], prefix: MARKUP }, from: "start" });
    const shows = async (scope, text) => {
      await sees(scope, text);
      assert.equal(await page.locator("main :is(img, script, b, i), dialog :is(img, script)").count(), 0);
    };
    const quoted = JSON.stringify(MARKUP);

    await visit(["cluster"], `?node=${encodeURIComponent(MARKUP)}`);
    await shows(card(page, "Nodes"), "<i>zone</i>");
    await visit(["entities", "turnstile"], `?${new URLSearchParams({ where: `sign.text:eq:${MARKUP}` })}`);
    await shows(page, `sign.text = ${MARKUP}`);
    await page.getByRole("link", { name: sender }).click();
    await shows(card(page, "State"), quoted);
    await shows(card(page, "Timeline"), `"to ${quoted.slice(1)}`);
    await page.getByRole("link", { name: "display", exact: true }).click();
    await shows(card(page, "Run a command"), "<b>This stays text.</b>");
    assert.equal(await page.title(), `turnstile/${sender} · Berth`);

    await visit(["entities", "turnstile", receiver]);
    await card(page, "Timeline")
      .getByRole("link", { name: `turnstile/${sender} at version 2` })
      .click();
    await shows(card(page, "State"), "Version 2 after pushed");
    await visit(["feed"], `?${new URLSearchParams({ kind: "turnstile", prefix: receiver })}`);
    await shows(page.getByRole("rowheader"), `turnstile/${receiver}`);
    await visit(["consumers"]);
    await shows(page.getByRole("row", { name: MARKUP }), `ids that begin with ${MARKUP}`);
    await visit(["entities", MARKUP]);
    await shows(page.getByRole("heading"), MARKUP);
    await visit(["messages"]);
    await page.getByRole("button", { name: `Drop turn to turnstile/jammed ${MARKUP}` }).click();
    await shows(page.getByRole("dialog"), MARKUP);
    await page.getByRole("button", { name: "Drop it" }).click();
    await shows(page, `Dropped turn to turnstile/jammed ${MARKUP}`);

    // The policy is in force, and a mistake in the views above would have been noticed.
    assert.deepEqual(problems, []);
    await assert.rejects(
      page.evaluate(() => (document.body.innerHTML = "<p>")),
      /TrustedHTML/,
    );
    assert.match(await until("the violation", () => problems.pop()), /require-trusted-types-for/);
  });

  it("a form follows the schema, and keeps large integers exact", async ({ page, visit }) => {
    await visit(["entities", "turnstile", "form"], "?command=display");
    const run = page.getByRole("button", { name: "Run display" });
    await page.getByLabel("text", { exact: true }).fill(" Mind the gap ");
    await page.getByLabel("colour").selectOption("green");
    await page.getByLabel("lit", { exact: true }).selectOption("false");
    await page.getByLabel("lines").fill('["a"]');
    await page.getByLabel("serial").fill("1e3");
    await run.click();
    await sees(page, "Enter a whole number");
    await page.getByLabel("serial").fill("-1");
    await run.click();
    await sees(page.locator(".field", { has: page.getByLabel("serial") }), "less than the minimum");
    await page.getByLabel("serial").fill(String(LARGEST));
    await run.click();
    await sees(page, "Done, at version 1");
    await sees(card(page, "State"), `serial: ${LARGEST}`);
    const sign = {
      text: " Mind the gap ",
      colour: "green",
      lit: false,
      serial: LARGEST,
      height: null,
      lines: ["a"],
      extra: null,
    };
    assert.deepEqual((await turnstile("form").get()).state.sign, sign);

    await turnstile("form").execute("display", { sign: { ...sign, serial: LARGEST - 1n } });
    await sees(card(page, "State"), "1 change since version 1");
    assert.deepEqual(await page.locator(".line:is(.added, .removed)").allTextContents(), [
      `removed serial: ${LARGEST}`,
      `added serial: ${LARGEST - 1n}`,
    ]);
    await visit(["entities", "account", "closed"], "?command=withdraw");
    await page.getByRole("button", { name: "Write JSON" }).click();
    await page.getByRole("button", { name: "Run withdraw" }).click();
    await sees(page, "Rejected: not-open");
  });

  it("an unknown outcome stays unknown until a repetition settles it", async ({ page, visit }) => {
    await visit(["entities", "counter", "unsure"], "?command=add");
    await page.getByLabel("by").fill("1");
    // Like a command that the browser has sent again by itself, the first one is applied although the page sees a refusal.
    for (const [button, status, code] of [
      ["Run add", 429, "overloaded"],
      ["Ask again", 403, "forbidden"],
    ]) {
      const refuse = async (route) => {
        if (status === 429) await route.fetch();
        const headers = { "content-type": "application/problem+json", "retry-after": "60" };
        await route.fulfill({ status, headers, json: { code, detail: `it is ${code}` } });
      };
      await page.route("**/unsure/add", refuse, { times: 1 });
      await page.getByRole("button", { name: button }).click();
      await sees(page.getByRole("status").filter({ hasText: "The outcome is unknown" }), `It is ${code}`);
    }
    await page.getByRole("button", { name: "Ask again" }).click();
    await sees(page, "Done, at version 1");
  });

  it("a double click or a held key runs a command once", async ({ page, visit }) => {
    await visit(["entities", "counter", "once"], "?command=add");
    await page.getByLabel("by").fill("1");
    await page.keyboard.down("Enter");
    await sees(page, "Done, at version 1");
    await page.keyboard.down("Enter");
    await page.keyboard.up("Enter");
    await page.getByRole("button", { name: "Run add" }).hover();
    // This is the second half of a double click.
    await page.mouse.down({ clickCount: 2 });
    await page.mouse.up({ clickCount: 2 });
    await page.getByLabel("by").fill("10");
    await page.getByRole("button", { name: "Run add" }).click();
    await sees(page.getByRole("status"), "Reply 11");
  });

  it("the keyboard finds an entity, runs a command and goes back in time", async ({ page, visit }) => {
    await berth.entity("counter", "keys").execute("add", { by: 5 });
    await visit(["cluster"]);
    await page.reload();
    const { keyboard } = page;
    const choose = async (role, name) => {
      await tabTo(page, page.getByRole(role, { name, exact: true }));
      await keyboard.press("Enter");
    };
    await choose("link", "Entities");
    await choose("link", "counter");
    await sees(page.getByRole("heading"), "counter");
    await tabTo(page, page.getByLabel("Id or its beginning"));
    await keyboard.type("ke\n");
    await page.waitForURL(/prefix=ke$/);
    await choose("link", "keys");
    await choose("link", "add");
    await tabTo(page, page.getByLabel("by"));
    await keyboard.type("2\n");
    await sees(card(page, "State"), "value: 7");
    await tabTo(page, page.getByRole("slider"));
    await keyboard.press("ArrowLeft");
    await sees(card(page, "State"), "Version 1 after added");
    assert.equal(await page.getByRole("slider").getAttribute("aria-valuetext"), "Version 1 of 2");

    await page.waitForURL(/keys\?command=add&version=1$/);
    await page.reload();
    await sees(card(page, "State"), "Version 1 after added");
    const background = () => page.evaluate(() => getComputedStyle(document.body).backgroundColor);
    const light = await background();
    await choose("button", "Dark theme");
    assert.notEqual(await background(), light);
  });

  it("deleted and erased versions are told apart", async ({ page, visit }) => {
    const counter = berth.entity("counter", "gone");
    await counter.execute("add", { by: 41 });
    await counter.delete();
    await visit(["entities", "counter", "gone"]);
    await sees(card(page, "State"), "Version 2 after berth-deleted");
    await page.getByRole("link", { name: "Version 1: added" }).click();
    await sees(card(page, "State"), "Version 1 after added");
    await counter.delete({ erase: true });
    await sees(card(page, "State"), "Version 1 is no longer kept");
    await sees(card(page, "Timeline"), "Earlier events are no longer kept");
    assert.equal(await page.getByText("41", { exact: true }).count(), 0);
  });

  it("updates keep focus, selection and typed text", async ({ page, visit }) => {
    const selected = () => page.evaluate(() => String(getSelection()));
    await visit(["cluster"]);
    await page.getByRole("link", { name: "Shard 1", exact: true }).focus();
    await page.locator(".facts").evaluate((element) => getSelection().selectAllChildren(element));
    const [facts, rows] = [await selected(), await card(page, "Shards").innerText()];
    await turnstile("live").execute("turn", { times: 1 });
    await until("a redraw", async () => (await card(page, "Shards").innerText()) !== rows);
    assert.match(facts, /plan \d/);
    assert.deepEqual([await focused(page), await selected()], ["Shard 1", facts]);

    await visit(["entities", "turnstile", "live"], "?command=push");
    await page.getByLabel("other").pressSequentially("half");
    await turnstile("live").execute("turn", { times: 1 });
    await page.getByRole("link", { name: "Version 2: turned" }).waitFor();
    await page.keyboard.type(" done");
    assert.equal(await page.getByLabel("other").inputValue(), "half done");

    await visit(["feed"], "?prefix=live");
    await page.getByRole("link", { name: "turnstile/live" }).last().focus();
    await turnstile("live").execute("turn", { times: 150 });
    await sees(page, "Paused");
    assert.equal(await focused(page), "turnstile/live");
    await page.getByRole("button", { name: "Pause" }).focus();
    await page.getByRole("cell", { name: "152", exact: true }).waitFor();
  });

  it("the open feed drops the events of an erased entity", async ({ page, visit }) => {
    await turnstile("forgotten").execute("turn", { times: 1 });
    await visit(["feed"], "?prefix=forgotten");
    await sees(page, "turned");
    await turnstile("forgotten").delete({ erase: true });
    await sees(page, "berth-deleted");
    assert.equal(await page.getByText("turned").count(), 0);
  });

  it("failed and rejected commands are listed without their bodies", async ({ page, visit }) => {
    await turnstile("broken").execute("jam", { jammed: true });
    const send = (times) => turnstile("broken").execute("turn", { times }).catch(({ problem }) => problem);
    const [failed, rejected] = [await send(1), await send("a private text")];
    await visit(["failures"]);
    await sees(card(page, "Failed commands"), failed.traceId);
    await sees(card(page, "Rejected commands"), rejected.traceId);
    await sees(card(page, "Rejected commands"), /^times$/);
    assert.doesNotMatch(await page.locator("main").innerText(), /private/);
    await card(page, "Failed commands").getByRole("link", { name: "turnstile/broken" }).click();
    await sees(page, "jammed");
  });

  it("a parked message can be retried and dropped", async ({ page, visit }) => {
    await Promise.all([park("sender", "dropped"), park("sender", "retried")]);
    await visit(["cluster"]);
    await sees(card(page, "Needs attention"), "messages-parked");
    const { findings } = await (await fetch(`${cluster.admin}/v1/cluster`)).json();
    assert.ok(findings.some(({ code }) => code === "messages-parked"));
    await page.getByRole("link", { name: "2 messages are parked" }).click();
    const retry = page.getByRole("button", { name: "Retry turn to turnstile/retried" });
    await retry.click();
    await sees(page, "the receiver still fails");

    await tabTo(page, page.getByRole("button", { name: "Drop turn to turnstile/dropped" }));
    await page.keyboard.press("Enter");
    await page.keyboard.press("Escape");
    assert.equal((await parked()).length, 2);
    await page.keyboard.press("Enter");
    await page.keyboard.press("Tab");
    await page.keyboard.press("Enter");
    await sees(page, "Dropped turn to turnstile/dropped");
    assert.match(await focused(page), /^Dropped/);
    assert.deepEqual(
      (await parked()).map(({ to }) => to),
      ["turnstile/retried"],
    );

    // The node retries by itself too. So the receiver is repaired only once the page has asked, and if the node still
    // comes first, the test parks another message.
    await page.route("**/api/messages/*", (route) =>
      turnstile("retried")
        .execute("jam", { jammed: false })
        .then(() => route.continue()),
    );
    let turns = 1;
    for (; turns < 5; turns++) {
      const [answer] = await Promise.all([page.waitForResponse("**/api/messages/*"), retry.click()]);
      if (answer.status() === 204) break;
      await retry.waitFor({ state: "detached" });
      await park("sender", "retried");
    }
    await sees(page, "Delivered turn to turnstile/retried");
    await page.unroute("**/api/messages/*");
    assert.deepEqual(
      [(await turnstile("retried").get()).state.turns, (await turnstile("dropped").get()).state.turns],
      [turns, 0],
    );
  });

  it("the lag of consumers does not depend on the browser's clock", async ({ page, visit }) => {
    const sync = (group, body) =>
      berth.entity("berth-consumer", group).execute("sync", { member: "a", filter: { kinds: ["cart"] }, from: "start", ...body });
    await Promise.all([sync("stopped").then(() => sync("stopped", { leave: true })), sync("working"), sync("slow")]);
    // A real group would take too long to fall behind.
    await page.route(
      "**/entities/berth-consumer?*",
      async (route) => {
        await Promise.all([sync("working"), sync("slow")]);
        const json = await (await route.fetch()).json();
        json.entities.find(({ id }) => id === "slow").state.partitions[3].upTo = new Date(Date.now() - 3 * 3_600_000);
        await route.fulfill({ json });
      },
      { times: 1 },
    );
    await visit(["nowhere"]);
    await page.evaluate(async () => {
      const { now } = Date;
      Date.now = () => now() + 5 * 86_400_000;
      await (await import("/console/api.js")).fetchAccess();
    });
    await visit(["consumers"]);
    const rows = await page.waitForFunction(() => document.querySelector("tbody")?.innerText);
    const text = await rows.jsonValue();
    assert.match(text, /stopped\s+cart\s+None\s+\d+ s\s+No members/);
    assert.match(text, /slow\s+cart\s+a\s+3 h\s+Behind/);
    assert.match(text, /working\s+cart\s+a\s+\d+ s/);
    await visit(["nowhere"]);
    await page.reload();
  });

  it("a history of 100,000 events draws within a second", async ({ page, visit, note }) => {
    for (let batch = 0; batch < 100; batch++) await turnstile("long").execute("turn", { times: 1000 });
    await visit(["messages"]);
    await sees(page, "Postponed");
    const shows = (version) =>
      page.waitForFunction((text) => {
        const [state, timeline] = [".line.added", ".timeline"].map(
          (selector) => document.querySelector(selector)?.textContent,
        );
        return state === `added turns: ${text}` && timeline?.includes(`${Number(text).toLocaleString("en")} turned`);
      }, String(version));
    await withinASecond(page, note, "the newest state and events", async () => {
      await visit(["entities", "turnstile", "long"]);
      await shows(100_000);
    });
    for (const version of [54_321, 2]) {
      await withinASecond(page, note, `the slider at version ${version}`, async () => {
        await page.getByRole("slider").fill(String(version));
        await shows(version);
      });
    }
    await page.getByLabel("compared with").fill("99999");
    await page.keyboard.press("Enter");
    await sees(page, "1 change since version 99,999");
    await visit(["feed"]);
    await page.getByRole("cell", { name: "100,000", exact: true }).waitFor();
  });

  it("100 nodes with 1,000 shards draw within a second", async ({ page, visit, note }) => {
    // The members and shards are copies of real ones, so they keep the shape of the gateway's answer.
    const real = await (await fetch(`${cluster.admin}/console/api/overview`)).json();
    const idOf = (number) => (number % 100).toString(16).padStart(16, "0");
    const overview = (dead) => {
      const members = Array.from({ length: 100 }, (_, number) => {
        return {
          ...real.cluster.members[0],
          id: idOf(number),
          address: `berth-${number}.nodes:7400`,
          zone: `zone-${number % 3}`,
          answered: number !== dead,
        };
      });
      const shards = Array.from({ length: 1000 }, (_, shard) => {
        const replicas = [shard, shard + 1, shard + 2].map(idOf);
        const move =
          dead !== undefined && shard % 10 === 0
            ? { step: "catch-up", target: idOf(shard + 3), since: null, matchedIndex: 1, lastIndex: 3 }
            : null;
        return {
          ...real.shards[0],
          shard,
          owner: replicas[dead === undefined ? 0 : 1],
          replicas,
          learners: move ? [move.target] : [],
          planned: null,
          move,
        };
      });
      return { ...real, cluster: { ...real.cluster, members }, shards };
    };
    let json = overview();
    await page.route("**/api/overview", (route) => route.fulfill({ json }));
    await visit(["messages"]);
    await sees(page, "Postponed");
    await withinASecond(page, note, "the first picture", async () => {
      await visit(["cluster"]);
      await page.waitForFunction(
        () =>
          document.querySelectorAll(".node").length === 100 && document.querySelectorAll(".node .tile").length === 3000,
      );
    });
    json = overview(7);
    await page.waitForRequest("**/api/overview");
    await withinASecond(page, note, "a new owner for every shard", () =>
      page.waitForFunction(() => document.querySelectorAll(".tile.moving").length === 100),
    );
    await sees(card(page, "Activity"), "berth-7 stopped answering");
    await sees(card(page, "Moves and splits"), "Copying to berth-3");
    await page.unroute("**/api/overview");
  });

  it("nodes are grouped by region, then by zone", async ({ page, visit }) => {
    const real = await (await fetch(`${cluster.admin}/console/api/overview`)).json();
    const members = [
      { region: "us", zone: "a", machine: "<i>server</i>", pod: "berth-0" },
      { region: "<b>eu</b>", zone: "a" },
      { region: "<b>eu</b>", zone: "b" },
      { zone: null },
    ].map((site, number) => ({ ...real.cluster.members[0], id: `${number}`, address: `n${number}:7400`, ...site }));
    const json = { ...real, cluster: { ...real.cluster, members, regions: { preferred: ["us"] } } };
    await page.route("**/api/overview", (route) => route.fulfill({ json }));
    await visit(["cluster"]);
    await sees(page.getByRole("group", { name: "Region us" }), "preferred");
    await sees(page.getByRole("group", { name: "Region us" }), "On <i>server</i>");
    await sees(page.getByRole("group", { name: "Region <b>eu</b>" }).getByRole("group", { name: "b" }), "n2");
    await sees(page.getByRole("group", { name: "Nodes without a region" }), "n3");
    await page.unroute("**/api/overview");
  });

  it("nodes are named by their pods or machines", async ({ page, visit }) => {
    const real = await (await fetch(`${cluster.admin}/console/api/overview`)).json();
    const places = [{ pod: "a", machine: "x" }, { machine: "x" }, { machine: "y" }, { pod: "b" }, { pod: "b" }];
    const members = places.map((place, id) => ({ ...real.cluster.members[0], id: `${id}`, address: `10.0.0.${id}:7400`, ...place }));
    const findings = [{ code: "disk-full", severity: "warning", node: "10.0.0.0:7400", text: "it is full", runbook: "overload.md" }];
    await page.route("**/api/overview", (route) => route.fulfill({ json: { ...real, cluster: { ...real.cluster, members, findings } } }));
    await visit(["cluster"]);
    await sees(card(page, "Needs attention"), "a: it is full");
    const names = await page.locator(".node-head a").allInnerTexts();
    assert.deepEqual(names.toSorted(), ["10.0.0.1:7400", "a", "b (10.0.0.3:7400)", "b (10.0.0.4:7400)", "y"]);
    await page.unroute("**/api/overview");
  });

  it("every runbook is shown without the marks of Markdown", async ({ page, visit }) => {
    for (const file of readdirSync(join(root, "shared/manual/operate"))) {
      await visit(["nowhere"]);
      await visit(["runbooks", file.replace(/\.md$/, "")]);
      const prose = await page.locator("article").evaluate((article) => {
        const copy = article.cloneNode(true);
        for (const code of copy.querySelectorAll("code")) code.remove();
        return copy.textContent;
      });
      assert.doesNotMatch(prose, /`|\*|\]\(|\||<!--|## |has moved See/, file);
    }

    await visit(["runbooks", "nothing"]);
    await page.getByText("This gateway has no such runbook").waitFor();
    await page.getByRole("link", { name: "See all runbooks" }).click();
    await page.locator("article").waitFor();

    await visit(["runbooks", "overload"]);
    await page.waitForFunction(() => Math.abs(document.getElementById("overload")?.getBoundingClientRect().top) < 50);
    assert.match(page.url(), /runbooks\/sizing\?section=overload$/);

    await visit(["runbooks", "parked-messages"]);
    await page.getByRole("link", { name: "backlog", exact: true }).click();
    await page.getByText("From shared/manual/reference/messages-and-timers.md").waitFor();
    assert.match(page.url(), /runbooks\/reference\/messages-and-timers\?section=backlogs$/);
  });

  it("differences, rates and quantiles are computed exactly", async ({ page, visit }) => {
    await visit(["nowhere"]);
    const results = await page.evaluate(async () => {
      const [{ difference, fold }, { record, recent }] = await Promise.all([
        import("/console/diff.js"),
        import("/console/rates.js"),
      ]);
      const changed = (before, after) =>
        difference(before, after)
          .lines.filter(({ sign }) => sign !== " ")
          .map(({ sign, key = "", value, bracket }) => sign + key + (bracket ?? value));
      const long = Array.from({ length: 100 }, (_, index) => index);
      const reading = (atMillis, buckets) => {
        const counters = { count: buckets[0] + buckets[1], failed: 0, overloaded: 0, buckets };
        return { atMillis, boundsSeconds: [1, 3], commands: counters, reads: counters };
      };
      const readings = record([reading(0, [500, 0, 0])], reading(2000, [525, 50, 0]));
      return [
        changed([1, 2, 3], [1, 9, 2, 3]),
        changed([1, 2, 3], [2, 3]),
        changed({ a: 1, toString: 2 }, { a: "1", constructor: [] }),
        fold(difference(long, long.with(50, -1)).lines).filter((line) => typeof line === "number"),
        [recent(readings, "reads").perSecond, recent(readings, "reads").median],
        recent(record(readings, reading(3000, [1, 0, 0])), "reads"),
      ];
    });
    assert.deepEqual(results, [
      ["+9"],
      ["-1"],
      ["-a1", "+a1", "+constructor", "-toString2"],
      [45, 44],
      [37.5, 1.5],
      null,
    ]);
  });
}

function withCredentials() {
  let cluster;
  const it = scenarios(() => browser, () => cluster);

  before(async () => {
    const config = `
      node.shard.agenda = false
      gateway.admin_auth.keys = [${keyOf("monitor", "read")}, ${keyOf("operator", "admin")}]
      gateway.auth.keys = [${keyOf("shop", "admin")}, ${keyOf("carts", "read:cart")}]`;
    cluster = await startBerth({ config, token: secret("monitor") });
    const berth = connect({ url: cluster.url, token: secret("shop") });
    await berth.entity("transfer", "private").execute("start", { from: "private-a", to: "private-b", amountCents: 1 });
  });
  after(() => cluster.stop());

  it("a credential for monitoring reads no entity", async ({ page, visit }) => {
    const bodies = [];
    const keep = (response) => response.url().includes("/api/") && bodies.push(response.text().catch(() => ""));
    page.on("response", keep);
    await visit(["cluster"]);
    await signIn(page, "unknown");
    await sees(page, "The admin port refuses this credential");
    await page.keyboard.press("Escape");
    await signIn(page, "monitor", "shop");
    await sees(page, "Shards");
    await visit(["messages"]);
    await sees(page, "1 parked");
    await sees(page, "You can see only the numbers");
    for (const path of [["entities"], ["entities", "transfer", "private"], ["feed"], ["consumers"]]) {
      await visit(path);
      await sees(page, "with the role admin, which key:monitor lacks");
    }
    page.off("response", keep);
    assert.doesNotMatch((await Promise.all(bodies)).join(), /private/);

    // The gateway refuses too, whatever the page shows.
    const entity = "v1/entities/transfer/private";
    const watch = { method: "POST", body: JSON.stringify({ entities: [{ kind: "transfer", id: "private" }] }) };
    const calls = [
      [entity],
      [`${entity}?version=1`],
      [`${entity}/events`],
      ["v1/entities/transfer"],
      ["v1/feed"],
      ["v1/watch", watch],
    ];
    for (const [admin, status] of [
      ["monitor", 403],
      ["operator", 200],
    ]) {
      const headers = {
        authorization: `Bearer ${secret(admin)}`,
        "berth-authorization": `Bearer ${secret("shop")}`,
        "content-type": "application/json",
      };
      for (const [path, init] of calls) {
        const response = await fetch(`${cluster.admin}/console/api/${path}`, { headers, ...init });
        await response.body.cancel();
        assert.equal(response.status, status, `${admin}: ${path}`);
      }
    }
  });

  it("a shared link opens after signing in, and nothing is stored", async ({ page, visit }) => {
    await visit(["entities", "transfer", "private"], "?version=1");
    await page.reload();
    await signIn(page, "operator");
    await sees(page, "This also needs a credential for the API");
    await signIn(page, "operator", "carts");
    await sees(page.getByRole("alert"), "Forbidden");
    await signIn(page, "operator", "shop");
    await sees(card(page, "State"), '"private-a"');
    await sees(card(page, "Timeline"), "By key:shop");
    assert.deepEqual(await page.context().storageState(), { cookies: [], origins: [] });
    await page.getByRole("button", { name: "Sign out" }).click();
    await sees(page, "Sign in to see this");
    assert.equal(await page.getByText("private-a").count(), 0);
  });
}

function ofFourNodes() {
  let cluster;
  const it = scenarios(() => browser, () => cluster);
  const overview = async () => (await fetch(`${cluster.admin}/console/api/overview`)).json();

  before(async () => (cluster = await startCluster({ nodes: 4, shards: 4, node: `cluster.replace_after = "1s"` })));
  after(() => cluster.stop());

  it("a killed node and the moves that follow show within 2 s", async ({ page, visit, note }) => {
    await visit(["cluster"]);
    await sees(page, "Healthy");
    const [{ owner, replicas }] = (await overview()).shards;
    const victim = cluster.nodes.find(({ id }) => id === owner);
    const spare = cluster.nodes.find(({ id }) => !replicas.includes(id));

    // The page notes when it first shows each fact, and the test when the gateway first reports it.
    await page.evaluate(
      ([dead, heir]) => {
        const tile = (address) =>
          [...document.querySelectorAll(".node")]
            .find((node) => node.textContent.startsWith(address))
            ?.querySelector('[href$="shard=0"]');
        const facts = {
          death: () => document.querySelector(".node.down")?.textContent.startsWith(dead),
          failover: () =>
            document.querySelector('.node:not(.down) .owner[href$="shard=0"]') && !tile(dead)?.matches(".owner"),
          move: () => tile(heir)?.matches(".owner, .follower"),
        };
        window.shown = {};
        new MutationObserver(() => {
          for (const [name, holds] of Object.entries(facts)) if (holds()) window.shown[name] ??= Date.now();
        }).observe(document.body, { subtree: true, childList: true, attributes: true, characterData: true });
      },
      [victim.address, spare.address],
    );
    const facts = {
      death: ({ cluster }) => !cluster.members.find(({ id }) => id === victim.id)?.answered,
      failover: ({ shards }) => shards[0].owner && shards[0].owner !== victim.id,
      move: ({ shards }) => shards[0].replicas.includes(spare.id),
    };
    const known = {};
    await victim.kill();
    await until("the gateway to know", async () => {
      const answer = await overview();
      for (const [name, holds] of Object.entries(facts)) if (holds(answer)) known[name] ??= Date.now();
      return Object.keys(known).length === 3;
    });
    await page.waitForFunction(() => Object.keys(window.shown).length === 3);

    const { shown, polls } = await page.evaluate(() => {
      const entries = performance.getEntriesByType("resource").filter(({ name }) => name.endsWith("/overview"));
      return { shown: window.shown, polls: entries.map(({ startTime }) => performance.timeOrigin + startTime) };
    });
    // On a busy machine, the limit is that polls are a second apart, and that the first to find a fact shows it. A second
    // poll is allowed because a shard has no owner for a moment while it is handed over.
    assert.ok(Math.min(...polls.slice(1).map((start, index) => start - polls[index])) < 1200);
    for (const name of Object.keys(facts)) {
      const [delay, needed] = [
        shown[name] - known[name],
        polls.filter((start) => start > known[name] && start < shown[name]).length,
      ];
      note(`the ${name} showed ${delay} ms after the gateway reported it, with ${needed} polls`);
      assert.ok(needed <= (name === "failover" ? 2 : 1) && (!full || delay < 2000), name);
    }
    await sees(card(page, "Activity"), `${victim.address} stopped answering`);
    await sees(card(page, "Activity"), `${spare.address} got a replica of`);
  });

  it("a split shows, and so does the loss of the gateway", async ({ page, visit }) => {
    await visit(["cluster"]);
    await sees(page, "with an owner");
    const split = { method: "POST", body: JSON.stringify({ to: 8, confirm: true }) };
    await until("the split to start", async () => (await fetch(`${cluster.admin}/v1/cluster/split`, split)).ok);
    await sees(card(page, "Activity"), "A split created");
    await cluster.gateway.kill();
    await sees(page, "This is the last known state");
    await sees(page, "Out of date");
  });
}
