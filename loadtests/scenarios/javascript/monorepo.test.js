// A monorepo with the workspaces of npm and of pnpm, in which one zod schema validates a page's form and a command. It installs
// real packages. With --full, a save of the shared file must be served within a second.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { after, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { full, launch, openPage, programs, startBerth, until } from "./harness.js";

const PNPM = ["npx", "--yes", "pnpm@12.31.0"];
const ZOD = { zod: "4.7.4" };
const RUNNERS = { vitest: "5.1.2", jest: "30.5.2" };
const SAVES = full ? 10 : 2;

const rules = (message) => `import * as z from "zod";
export enum Size { Small = "small", Large = "large" }
export const item = z.object({
  name: z.string().trim().refine((name) => name !== "nothing", "${message}"),
  size: z.enum(Size),
  count: z.int().default(1),
});`;
const FILES = {
  "package.json": '{ "private": true, "workspaces": ["apps/*", "packages/*"] }',
  "pnpm-workspace.yaml": 'packages: ["apps/*", "packages/*"]',
  "packages/rules/package.json": JSON.stringify({
    name: "@acme/rules",
    version: "1.0.0",
    private: true,
    type: "module",
    exports: "./index.ts",
    dependencies: ZOD,
  }),
  "packages/rules/index.ts": rules("name a thing"),
  "apps/shop/kinds/order.ts": `import { item } from "@acme/rules";
import { kind, t } from "berth";
export default kind({
  name: "order", state: t.integer(), initial: 0, commands: { add: item }, events: { added: item },
  decide: { add: (_, data) => ({ events: [{ type: "added", data }], reply: data }) },
  evolve: { added: (count, added) => count + added.count },
});`,
  "apps/shop/kinds/order.spec.ts": `import { expect, it } from "vitest";
import order from "./order.ts";
it("counts", () => expect((order as any).evolve.added(1, { count: 2 })).toBe(3));`,
  "apps/shop/jest.test.cjs": 'test("rejects", () => expect(require("berth").reject("no").rejected).toBe("no"));',
  "apps/shop/form.js": `import { item } from "@acme/rules";
import { url } from "/berth.js";
document.forms[0].onsubmit = async (event) => {
  event.preventDefault();
  const body = { name: document.querySelector("input").value, size: "small" };
  const request = { method: "POST", headers: { "content-type": "application/json" }, body: JSON.stringify(body) };
  const refusal = item.safeParse(body).error?.issues[0].message;
  const added = async () => JSON.stringify((await (await fetch(url + "/v1/entities/order/a/add", request)).json()).reply);
  document.querySelector("output").textContent = refusal ?? (await added());
};`,
  "apps/shop/page/index.html":
    '<!doctype html><form><input><button>Add</button><output></output></form><script type="module" src="form.js"></script>',
};

const scratch = mkdtempSync(join(tmpdir(), "berth-monorepo-"));
after(() => rmSync(scratch, { recursive: true }));
const run = (cwd, program, ...words) => execFileSync(program, words, { cwd, encoding: "utf8" });
const deployments = [];

function install(manager, command, workspace) {
  const [repository, shop] = [join(scratch, manager), join(scratch, manager, "apps/shop")];
  run(scratch, join(programs, "berth"), "init", shop);
  const own = JSON.parse(readFileSync(join(shop, "package.json"), "utf8"));
  const changed = {
    ...own,
    dependencies: { "@acme/rules": workspace },
    devDependencies: { ...own.devDependencies, ...RUNNERS },
  };
  for (const [name, text] of Object.entries({ ...FILES, "apps/shop/package.json": JSON.stringify(changed) })) {
    mkdirSync(dirname(join(repository, name)), { recursive: true });
    writeFileSync(join(repository, name), text);
  }
  run(repository, ...command, "install", "--ignore-scripts");
  return { shop, shared: join(repository, "packages/rules/index.ts") };
}

for (const [manager, command, workspace] of [
  ["npm", ["npm", "--no-audit"], "file:../../packages/rules"],
  ["pnpm", PNPM, "workspace:*"],
]) {
  test(`with ${manager}, one schema validates a form and a command, and a save of it is served`, async (context) => {
    const { shop, shared } = install(manager, command, workspace);
    const tool = (...words) => run(shop, "npx", "--no", "--", ...words);
    tool("vitest", "run", "order.spec");
    tool("jest", "--testRegex", "jest.test.cjs");
    tool(
      "esbuild",
      "form.js",
      "--bundle",
      "--format=esm",
      "--external:/berth.js",
      "--outfile=page/form.js",
      "--log-level=error",
    );
    run(shop, join(programs, "berth"), "check", "kinds");
    tool("tsc", "-p", "kinds", "--skipLibCheck");
    run(shop, join(programs, "berth"), "deploy", "kinds", "--out", "kinds.json");
    deployments.push(readFileSync(join(shop, "kinds.json"), "utf8"));
    assert.ok(deployments.at(-1) === deployments[0], "the deployment depends on the package manager");

    const args = ["--kinds", join(shop, "kinds"), "--page-port", "0"];
    const { gateway, url, stop } = await startBerth({
      nodes: 3,
      args,
      config: full ? "" : 'node.scripts.time_max = "5s"',
    });
    context.after(stop);
    const browser = await launch();
    context.after(() => browser.close());
    const { page, problems } = await openPage(browser);
    await page.goto(await until("the start-up message", () => /^ {2}page +(\S+)/m.exec(gateway.log())?.[1]));
    for (const [name, shown] of [
      ["nothing", "name a thing"],
      [" tea ", '{"name":"tea","size":"small","count":1}'],
    ]) {
      await page.getByRole("textbox").fill(name);
      await page.getByRole("button").click();
      await page.getByText(shown).waitFor();
    }
    assert.deepEqual(problems, []);
    await browser.close();

    const request = {
      method: "POST",
      headers: { "content-type": "application/json" },
      body: '{"name":"nothing","size":"large"}',
    };
    const refusal = async () => (await fetch(`${url}/v1/entities/order/a/add`, request)).json();
    const { status, errors } = await refusal();
    assert.deepEqual([status, errors[0].pointer], [400, "/name"]);
    const times = [];
    for (let save = 0; save < SAVES; save++) {
      // Spreads the saves over the pause between two looks at the files.
      await sleep(500 + 10 * save);
      const began = performance.now();
      writeFileSync(shared, rules(`save ${save}`));
      await until("the save to be served", async () => JSON.stringify(await refusal()).includes(`save ${save}`));
      times.push(Math.round(performance.now() - began));
    }
    context.diagnostic(`the saves were served after ${times.join(", ")} ms`);
    assert.ok(!full || Math.max(...times) <= 1000, `a save took more than a second: ${times.join(", ")} ms`);

    writeFileSync(shared, `import "./later.ts";\n${rules("repaired")}`);
    await until("the mistake", () => gateway.log().includes('rules/index.ts:1:8: there is no file "./later.ts"'));
    writeFileSync(join(dirname(shared), "later.ts"), "");
    await until("the repair to be served", async () => JSON.stringify(await refusal()).includes("repaired"));
  });
}
