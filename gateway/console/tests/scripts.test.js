// The console's view of running scripts, in Chromium, with three nodes.

import assert from "node:assert/strict";
import { test } from "node:test";
import { offScreen, violationsOf } from "../../../loadtests/javascript/accessibility.js";
import { launch, openPage, startBerth, until } from "../../../loadtests/javascript/harness.js";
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

test("admins see the output of all nodes, and everybody each command's figures", async (context) => {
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
    body: JSON.stringify({ modules: { "note.js": KIND } }),
  };
  await until("the deployment", async () => (await fetch(`${admin}/v1/deployment`, upload)).ok);
  const send = (path, body = {}) =>
    fetch(`${url}/v1/entities/note/${path}`, {
      method: "POST",
      headers: { "content-type": "application/json" },
      body: JSON.stringify(body),
    });
  const scripts = async (name) => (await fetch(`${admin}/console/api/scripts`, { headers: headersOf(name) })).text();

  const browser = await launch();
  context.after(() => browser.close());
  const { page, problems } = await openPage(browser);
  await page.goto(`${admin}/console/#/scripts`);
  await signIn(page, "operator");
  await page.getByText("No output yet").waitFor();
  for (let id = 0; id < 12; id++) await send(`${id}/say`, { text: `${MARKUP} ${id}`, times: 1 });
  assert.equal((await send("0/fail")).status, 500);

  const [output, commands] = ["Output", "Commands"].map((name) => page.getByRole("table", { name }));
  await output.getByRole("row", { name: /note\/0 fail .*Warning about to fail/ }).waitFor();
  for (let id = 0; id < 12; id++) await output.getByText(`${MARKUP} ${id}`, { exact: true }).waitFor();
  assert.equal(new Set(await output.locator("td[data-label=Node]").allTextContents()).size, 3);
  await commands.getByRole("row", { name: /^note\/say .* ms 12 0$/ }).waitFor();
  await commands.getByRole("row", { name: /^note\/fail .* ms 1 1$/ }).waitFor();
  const rate = commands
    .getByRole("row", { name: /^note\/say/ })
    .getByRole("cell")
    .first();
  await until(
    "a rate",
    async () => (await send("1/say", { text: "", times: 0 })).ok && Number(await rate.textContent()) > 0,
  );
  if (process.env.BERTH_SCREENSHOT) await page.screenshot({ path: process.env.BERTH_SCREENSHOT });
  assert.deepEqual(await violationsOf(page), []);

  await page.getByRole("searchbox", { name: "Filter" }).fill("note/11 ");
  await page.getByText("1 line", { exact: true }).waitFor();
  await page.getByRole("searchbox", { name: "Filter" }).fill("");
  await send("2/say", { text: "x".repeat(5000), times: 1000 });
  await output.getByText("the rest is dropped").waitFor();
  assert.ok((await output.getByRole("row").count()) < 200);
  await page.setViewportSize({ width: 375, height: 740 });
  assert.deepEqual([await violationsOf(page), await offScreen(page)], [[], []]);

  assert.ok((await fetch(`${url}/v1/entities/note/11?erase=true`, { method: "DELETE" })).ok);
  const kept = await scripts("operator");
  assert.ok(kept.includes(`${MARKUP} 10`) && !kept.includes(`${MARKUP} 11`));
  assert.ok(!(await scripts("monitor")).includes(MARKUP));
  await page.reload();
  await signIn(page, "monitor");
  await page.getByText("The output needs the role admin").waitFor();
  await commands.getByRole("row", { name: /^note\/fail/ }).waitFor();
  assert.deepEqual(problems, []);
});
