// A project of `berth init` in Chromium: its page, and its mistakes in the console. Also the types of the manual's kinds.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { copyFileSync, mkdirSync, mkdtempSync, readFileSync, readdirSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { offScreen, violationsOf } from "./accessibility.js";
import { deploymentOf, launch, openPage, programs, root, startBerth, until } from "./harness.js";

const TSC = fileURLToPath(new URL("node_modules/.bin/tsc", import.meta.url));

test("a new project has sound types and a working page, and the console shows its mistakes", async (context) => {
  const project = mkdtempSync(join(tmpdir(), "berth-project-"));
  context.after(() => rmSync(project, { recursive: true }));
  execFileSync(join(programs, "berth"), ["init", project]);
  for (const folder of ["kinds", "page"]) execFileSync(TSC, ["--project", join(project, folder)], { stdio: "inherit" });

  const args = ["--kinds", join(project, "kinds"), "--page-port", "0"];
  const { gateway, url, admin, stop } = await startBerth({ args, config: 'node.scripts.time_max = "5s"' });
  context.after(stop);
  const browser = await launch();
  context.after(() => browser.close());
  const { page, problems } = await openPage(browser);
  await page.goto(await until("the start-up message", () => /^ {2}page +(\S+)/m.exec(gateway.log())?.[1]));
  await page.getByRole("button", { name: "a3 free" }).click();
  await page.getByRole("button", { name: "a3 held: Ann" }).click();
  await page.getByRole("button", { name: "a3 sold: Ann" }).click();
  await page.getByText("the seat is taken").waitFor();

  const file = join(project, "kinds/seat.ts");
  const source = readFileSync(file, "utf8");
  await page.goto(`${admin}/console/#/deployment`);
  await page.getByText("No script has failed").waitFor();
  writeFileSync(file, source.replace("20_000", ""));
  await page.getByRole("alert").getByText("seat.ts:5:17").waitFor();
  await page.getByText("Deployment 1 keeps serving.").waitFor();

  writeFileSync(file, source.replace('return reject("taken", "the seat is taken")', 'throw new Error("<b>bold</b>")'));
  await page.getByText("Deployment 2", { exact: true }).waitFor();
  await page.getByRole("alert").waitFor({ state: "detached" });
  const request = { method: "POST", headers: { "content-type": "application/json" }, body: '{"guest":"Bob"}' };
  assert.equal((await fetch(`${url}/v1/entities/seat/a3/hold`, request)).status, 500);
  await page.getByRole("row", { name: /seat\/a3 seat\.ts:\d+:\d+ .*Error: <b>bold<\/b>/ }).waitFor();
  await page.getByRole("table", { name: "Busiest entities" }).getByRole("link", { name: "seat/a3" }).waitFor();
  assert.deepEqual(await violationsOf(page), []);

  await page.getByRole("button", { name: "Roll back to deployment 1" }).click();
  await page.getByRole("dialog").getByRole("button", { name: "Roll back" }).click();
  await page.getByRole("row", { name: /^3 .*the files of 1.* Serving/ }).waitFor();
  await page.getByText("The files of deployment 1 serve.").waitFor();
  assert.equal((await fetch(`${url}/v1/entities/seat/a3/hold`, request)).status, 422);
  await page.setViewportSize({ width: 375, height: 740 });
  assert.deepEqual([await violationsOf(page), await offScreen(page)], [[], []]);
  assert.deepEqual(problems, []);
});

test("the console asks for consent to a rollback that removes events", async (context) => {
  const { url, admin, stop } = await startBerth({ args: ["--scripts"], config: 'node.scripts.time_max = "5s"' });
  context.after(stop);
  const headers = { "content-type": "application/json" };
  for (const last of [5, 50]) {
    const source = `import { kind, t } from "berth";
      const none = t.object({});
      kind({ name: "bell", state: none, initial: {}, retention: { last: ${last} }, commands: { ring: none }, events: { rung: none },
        decide: { ring: () => ({ events: [{ type: "rung" }] }) }, evolve: { rung: (state) => state } });`;
    const body = deploymentOf({ "bell.js": source });
    await until("the deployment", async () => (await fetch(`${admin}/v1/deployment`, { method: "PUT", headers, body })).ok);
  }
  await until("an entity", async () => (await fetch(`${url}/v1/entities/bell/a/ring`, { method: "POST", headers, body: "{}" })).ok);

  const browser = await launch();
  context.after(() => browser.close());
  const { page, problems } = await openPage(browser);
  await page.goto(`${admin}/console/#/deployment`);
  await page.getByRole("button", { name: "Roll back to deployment 1" }).click();
  await page.getByRole("dialog").getByText("all but the last 5 events").waitFor();
  await page.getByRole("button", { name: "Accept and roll back" }).click();
  await page.getByText("The files of deployment 1 serve.").waitFor();
  assert.deepEqual(problems, []);
});

test("the kinds in the manual have sound types", (context) => {
  const folder = mkdtempSync(join(tmpdir(), "berth-pages-"));
  context.after(() => rmSync(folder, { recursive: true }));
  for (const name of ["berth.d.ts", "tsconfig.json"])
    copyFileSync(join(root, "deploy/local/template/kinds", name), join(folder, name));
  const pages = readdirSync(join(root, "shared/manual"), { recursive: true }).filter((name) => name.endsWith(".md"));
  let count = 0;
  for (const page of [...pages.map((name) => `shared/manual/${name}`), "README.md"]) {
    for (const [, name, code] of readFileSync(join(root, page), "utf8").matchAll(/^```ts file=kinds\/(\S+)\n(.*?)^```/gms)) {
      mkdirSync(join(folder, page), { recursive: true });
      // Pages that begin with `berth init` may import its kind.
      if (code.includes('"./seat.ts"')) copyFileSync(join(root, "deploy/local/template/kinds/seat.ts"), join(folder, page, "seat.ts"));
      writeFileSync(join(folder, page, name), code);
      count++;
    }
  }
  assert.ok(count > 5, `only ${count} files were found`);
  execFileSync(TSC, ["--project", folder], { stdio: "inherit" });
});
