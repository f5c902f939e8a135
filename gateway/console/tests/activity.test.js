// The console's views Activity and Scripts in Chromium, and `berth logs`, with three nodes.

import assert from "node:assert/strict";
import { spawn, spawnSync } from "node:child_process";
import { once } from "node:events";
import { createServer } from "node:http";
import { join } from "node:path";
import { test } from "node:test";
import { offScreen, violationsOf } from "../../../loadtests/scenarios/javascript/accessibility.js";
import { deploymentOf, launch, openPage, programs, startBerth, until } from "../../../loadtests/scenarios/javascript/harness.js";
import { keyOf, secret, signIn } from "./scenarios.js";

const KIND = `import { kind, t } from "berth";
kind({
  name: "note", state: t.null(), initial: null, events: { said: t.object({}) }, evolve: { said() {} },
  commands: { say: t.object({ text: t.string(), times: t.integer() }), fail: t.object({}) },
  decide: {
    say(_, { text, times }) { while (times--) console.log(text); return { events: [{ type: "said" }] }; },
    fail() { console.warn("about to fail"); throw new Error("no"); },
  },
});`;
const MARKUP = "<img src=x onerror=alert(1)>";

test("admins see the decisions of all nodes, and everybody each command's figures", async (context) => {
  const config = `node.scripts.time_max = "5s"
    gateway.admin_auth.keys = [${keyOf("monitor", "read")}, ${keyOf("operator", "admin")}]`;
  const { url, admin, stop } = await startBerth({
    nodes: 3,
    shards: 3,
    args: ["--scripts"],
    config,
    token: secret("monitor"),
  });
  context.after(stop);
  const headersOf = (name) => ({ authorization: `Bearer ${secret(name)}`, "content-type": "application/json" });
  const upload = {
    method: "PUT",
    headers: headersOf("operator"),
    body: deploymentOf({ "note.js": KIND }),
  };
  await until("the deployment", async () => (await fetch(`${admin}/v1/deployment`, upload)).ok);
  const send = (path, body = {}) =>
    fetch(`${url}/v1/entities/note/${path}`, {
      method: "POST",
      headers: { "content-type": "application/json" },
      body: JSON.stringify(body),
    });
  const logs = [join(programs, "berth"), "logs", "--url", admin, "--token-file", "-"];
  const logsAs = (name, ...options) =>
    spawnSync(logs[0], [...logs.slice(1), ...options], { input: secret(name), encoding: "utf8" });

  const browser = await launch();
  context.after(() => browser.close());
  const { page, problems } = await openPage(browser);
  const [decisions, commands] = ["Decisions", "Commands"].map((name) => page.getByRole("table", { name }));
  const expectRows = (count) =>
    until(`${count} rows`, async () => (await decisions.getByRole("rowheader").count()) === count);
  const press = (name) => page.getByRole("button", { name, exact: true }).click();

  await page.goto(`${admin}/console/#/activity?kind=note`);
  await signIn(page, "operator");
  await page.getByText("No recent decision matches").waitFor();
  for (let id = 0; id < 11; id++) await send(`${id}/say`, { text: `${MARKUP} ${id}`, times: 1 });
  await send(`${encodeURIComponent(MARKUP)}/say`, { text: "\u001b[2Jcleared", times: 1 });
  const { traceId } = await (await send("0/fail")).json();

  await context.test("ids and lines are shown as text", async () => {
    await expectRows(13);
    await decisions.getByRole("row", { name: /note\/0 fail warn about to fail error .*note\.js.* failed/ }).waitFor();
    await decisions.getByRole("link", { name: `note/${MARKUP}` }).waitFor();
    for (let id = 0; id < 11; id++) await decisions.getByText(`${MARKUP} ${id}`, { exact: true }).waitFor();
    assert.equal(await decisions.locator("img").count(), 0);
    assert.equal(new Set(await decisions.locator("td[data-label=Node]").allTextContents()).size, 3);
    if (process.env.BERTH_SCREENSHOT) await page.screenshot({ path: process.env.BERTH_SCREENSHOT });
    assert.deepEqual(await violationsOf(page), []);
  });

  await context.test("the slowest decision fills its bar", async () => {
    const bars = decisions.getByRole("img", { name: /^waiting .*, loading .*, deciding .*, committing / });
    const shares = await bars.evaluateAll((all) =>
      all.map((bar) => [...bar.children].reduce((sum, part) => sum + part.clientWidth, 0) / bar.clientWidth),
    );
    assert.ok(Math.abs(Math.max(...shares) - 1) < 0.03, String(shares));
  });

  await context.test("filters narrow the list", async () => {
    await page.getByRole("searchbox", { name: "Id", exact: true }).fill("0");
    await press("Filter");
    await expectRows(2);
    await page.getByRole("combobox", { name: "Outcome" }).selectOption("failed");
    await press("Filter");
    await expectRows(1);
    await page.goto(`${admin}/console/#/activity?kind=other`);
    await expectRows(0);
    await page.goto(`${admin}/console/#/activity?kind=note`);
    await decisions.getByRole("link", { name: traceId.slice(0, 8) }).click();
    await expectRows(1);
  });

  await context.test("berth logs filters alike, and prints no control characters", () => {
    const found = (...options) =>
      logsAs("operator", "--json", ...options)
        .stdout.split("\n")
        .filter(Boolean);
    const filters = [
      ["--kind", "other"],
      ["--id", "0"],
      ["--outcome", "failed"],
      ["--trace", traceId],
    ];
    assert.deepEqual(
      filters.map((filter) => found(...filter).length),
      [0, 2, 1, 1],
    );
    assert.match(logsAs("operator", "--kind", "notes").stderr, /no kind "notes"/);
    assert.match(
      logsAs("operator", "--id", MARKUP).stdout,
      /command say {2}ok .*\(wait .*\n {4}info: {2}\[2Jcleared\n$/,
    );
  });

  await context.test("following prints each decision once", async (inner) => {
    const follower = spawn(logs[0], [...logs.slice(1), "--follow", "--id", "1"]);
    inner.after(() => follower.kill());
    follower.stdin.end(secret("operator"));
    let printed = "";
    follower.stdout.on("data", (text) => (printed += text));
    for (const text of ["second", "third"]) {
      await send("1/say", { text, times: 1 });
      await until(`the ${text} line`, () => printed.includes(text));
    }
    assert.deepEqual(printed.match(/(?<=info: ).*/g), [`${MARKUP} 1`, "second", "third"]);
  });

  await context.test("an erased entity leaves the page, which also fits a phone", async () => {
    await page.goto(`${admin}/console/#/activity`);
    await decisions.getByText(`${MARKUP} 10`).waitFor();
    await send("2/say", { text: "x".repeat(5000), times: 3 });
    assert.ok((await fetch(`${url}/v1/entities/note/10?erase=true`, { method: "DELETE" })).ok);
    await decisions.getByText(`${MARKUP} 10`).waitFor({ state: "detached" });
    await page.setViewportSize({ width: 375, height: 740 });
    assert.deepEqual([await violationsOf(page), await offScreen(page)], [[], []]);
  });

  await context.test("the role read gets figures, and no decisions", async () => {
    for (const path of ["/v1/activity", "/console/api/activity"]) {
      assert.equal((await fetch(admin + path)).status, 401);
      assert.equal((await fetch(admin + path, { headers: headersOf("monitor") })).status, 403);
    }
    assert.equal(logsAs("monitor").status, 1);
    await page.reload();
    await signIn(page, "monitor");
    await page.getByText("Your credential does not allow this").waitFor();

    await page.getByRole("link", { name: "Scripts" }).click();
    await commands.getByRole("row", { name: /^note\/say .* ms 15 0$/ }).waitFor();
    await commands.getByRole("row", { name: /^note\/fail .* ms 1 1$/ }).waitFor();
    const rate = commands
      .getByRole("row", { name: /^note\/say/ })
      .getByRole("cell")
      .first();
    await until(
      "a rate",
      async () => (await send("1/say", { text: "", times: 0 })).ok && Number(await rate.textContent()) > 0,
    );
    assert.deepEqual([await violationsOf(page), await offScreen(page)], [[], []]);
  });
  assert.deepEqual(problems, []);
});

const ORDER = `import { kind, t } from "berth";
kind({
  name: "order", state: t.null(), initial: null, endpoints: ["payments"],
  commands: { pay: t.object({}) }, events: { paying: t.object({}) }, evolve: { paying() {} },
  decide: { pay: () => ({ events: [{ type: "paying" }], calls: [{ endpoint: "payments", path: "/zanzibar", body: "zanzibar" }] }) },
});`;

test("a declined payment appears with its status and attempts", async (context) => {
  const statuses = [503, 402];
  const provider = createServer((_, response) => response.writeHead(statuses.shift()).end("zanzibar"));
  await once(provider.listen(0, "127.0.0.1"), "listening");
  context.after(() => provider.close());
  const config = `node.scripts.time_max = "5s"
    node.endpoints.payments.key_header = "idempotency-key"
    node.endpoints.payments.url = "http://127.0.0.1:${provider.address().port}/zanzibar"`;
  const { url, admin, stop } = await startBerth({ nodes: 1, shards: 1, args: ["--scripts"], config });
  context.after(stop);
  const headers = { "content-type": "application/json" };
  const upload = { method: "PUT", headers, body: deploymentOf({ "order.js": ORDER }) };
  await until("the deployment", async () => (await fetch(`${admin}/v1/deployment`, upload)).ok);
  assert.ok((await fetch(`${url}/v1/entities/order/7/pay`, { method: "POST", headers, body: "{}" })).ok);

  const browser = await launch();
  context.after(() => browser.close());
  const { page, problems } = await openPage(browser);
  await page.goto(`${admin}/console/#/activity`);
  await page.getByRole("row", { name: /order\/7 call to payments postponed .* status 503, 1 attempt / }).waitFor();
  await page.getByRole("row", { name: /order\/7 call to payments failed .* status 402, 2 attempts / }).waitFor();
  if (process.env.BERTH_SCREENSHOT) await page.screenshot({ path: process.env.BERTH_SCREENSHOT });
  assert.deepEqual([await violationsOf(page), problems], [[], []]);

  const logs = (...options) =>
    spawnSync(join(programs, "berth"), ["logs", "--url", admin, ...options], { encoding: "utf8" }).stdout;
  assert.match(logs(), /order\/7 {2}call to payments {2}failed {2}[\d.]+ ms \(status 402, 2 attempts\) {2}trace /);
  const { call } = JSON.parse(logs("--json", "--outcome", "failed"));
  assert.deepEqual(call, { endpoint: "payments", status: 402, attempts: 2 });
  assert.doesNotMatch(logs("--json"), /zanzibar/);
});
