// The page /docs in Chromium, which can reach nothing but the gateway. With SCREENSHOTS=FOLDER, it saves pictures there.

import assert from "node:assert/strict";
import { join } from "node:path";
import { test } from "node:test";
import { launch, openPage, root, startBerth, until } from "../../../loadtests/scenarios/javascript/harness.js";
import { keyOf, secret } from "./scenarios.js";

async function openDocs(context, kinds, settings) {
  const config = `node.scripts.time_max = "5s"\n${settings}`;
  const args = kinds ? ["--kinds", join(root, kinds)] : [];
  const [cluster, browser] = await Promise.all([startBerth({ shards: 1, config, args }), launch()]);
  context.after(() => Promise.all([browser.close(), cluster.stop()]));
  await until("the kinds", () => cluster.gateway.log().includes("/docs"));
  const { page, problems } = await openPage(browser);
  page.setDefaultTimeout(120_000);
  await page.route(
    ({ origin }) => origin !== cluster.url,
    (route) => problems.push(route.request().url()) && route.abort(),
  );
  await page.goto(`${cluster.url}/docs`);
  return { page, problems };
}

async function picture(page, name) {
  if (process.env.SCREENSHOTS) await page.screenshot({ path: join(process.env.SCREENSHOTS, `${name}.png`) });
}

/** Sends an operation as the page has filled it in, apart from `fields`. */
async function execute(page, block, fields = {}, body = undefined) {
  // Every open operation is drawn again after each change.
  for (const open of await page.locator(".opblock.is-open .opblock-summary-control").all()) await open.click();
  await block.locator(".opblock-summary-control").click();
  await block.locator("[data-param-name=traceparent]").waitFor();
  for (const [name, value] of Object.entries(fields)) {
    await block.locator(`[data-param-name="${name}"] input`).fill(value);
    await page.keyboard.press("Enter");
  }
  if (body) await block.locator("textarea").fill(body);
  const [response] = await Promise.all([page.waitForResponse(/\/v1\//), block.getByRole("button", { name: "Execute" }).click()]);
  await block.locator(".live-responses-table").waitFor();
  assert.ok(response.ok(), await response.text());
  return { answer: await response.json(), sent: response.request().headers() };
}

test("/docs sends commands with a key, to a root and to a child", async (context) => {
  const keys = `gateway.auth.keys = [${keyOf("ann", "write")}]`;
  const { page, problems } = await openDocs(context, "deploy/local/examples/tracker/kinds", keys);
  await page.getByText("requires an API key").waitFor();
  await page.getByLabel("API key or token").fill(secret("ann"));
  await page.keyboard.press("Enter");
  const first = page.locator(".opblock").first();
  await first.waitFor();
  await picture(page, "docs");
  const groups = await page.locator(".opblock-tag").evaluateAll((all) => all.map(({ dataset }) => dataset.tag));
  assert.deepEqual([groups[0], groups[6], groups[7]], ["org", "org.project", "entities"]);

  const founded = await execute(page, first);
  await picture(page, "docs-command");
  assert.deepEqual(founded.answer.state.admins, ["key:ann"]);
  assert.deepEqual(Object.keys(founded.sent).filter((name) => /^(if-|idempotency|prefer|trace|berth)/.test(name)), []);

  const operation = (method, path) => page.locator(`.opblock-${method}:has([data-path="/v1/entities/org.invitation${path}"])`);
  const invited = await execute(page, operation("post", "/{orgId}/{id}/send"), { "Idempotency-Key": "once" });
  assert.deepEqual([invited.answer.id, invited.sent["idempotency-key"]], ["acme/17", "once"]);
  assert.match((await execute(page, operation("post", ""))).answer.id, /^acme\/\w{32}$/);
  assert.equal((await execute(page, operation("get", ""))).answer.entities.length, 2);
  assert.equal((await execute(page, operation("get", "/{orgId}/{id}"))).answer.version, 1);
  assert.equal((await execute(page, operation("get", "/{orgId}/{id}/events"))).answer.events[0].type, "sent");
  assert.deepEqual([problems, await page.evaluate(() => localStorage.length + sessionStorage.length)], [[], 0]);
});

test("/docs shows text from schemas as text", async (context) => {
  const { page, problems } = await openDocs(context, "loadtests/k6/tests/kinds", 'node.endpoints.mail.url = "http://127.0.0.1:1"');
  const first = page.locator(".opblock").first();
  await execute(page, first);
  const body = first.locator(".opblock-section-request-body");
  await body.getByRole("tab", { name: "Schema" }).click();
  await body.getByRole("button", { name: "Expand all" }).first().click();
  await picture(page, "docs-text");
  for (const place of [".opblock-description", ".json-schema-2020-12-keyword--description"])
    assert.ok((await first.locator(place).first().innerText()).includes("<img src=x onerror=alert(1)> [link](/elsewhere)"));
  assert.deepEqual([await page.locator('img, a[href*="elsewhere"], .errors-wrapper').count(), problems], [0, []]);
});

test("/docs prefills only valid bodies", async (context) => {
  const { page, problems } = await openDocs(context, "loadtests/k6/tests/shapes", "");
  await execute(page, page.locator('.opblock-post:has([data-path="/v1/entities/shape/{id}/choices"])'));
  // Opening each operation would take a minute, so the others come from the description that the viewer has got.
  await page.route("**/swagger-ui-bundle.js", async (route) => {
    const exposing = ";{ const start = SwaggerUIBundle; SwaggerUIBundle = (options) => (globalThis.started = start(options)); }";
    const response = await route.fetch();
    await route.fulfill({ response, body: `${await response.text()}\n${exposing}` });
  });
  await page.reload();
  await page.locator(".opblock").first().waitFor();
  const { paths } = JSON.parse(await page.evaluate(() => globalThis.started.specSelectors.specStr()));
  const commands = Object.entries(paths).filter(([path, { post }]) => path.includes("/shape/") && post?.["x-berth-order"] >= 0);
  const refused = [];
  for (const [path, { post }] of commands) {
    const data = post.requestBody.content["application/json"].example;
    const response = await page.request.post(new URL(path.replace("{id}", "a"), page.url()).href, { data });
    if (!response.ok()) refused.push([data, await response.text()]);
  }
  assert.deepEqual([commands.length, refused, problems], [18, [], []]);
});

test("/docs keeps ids and numbers exact", async (context) => {
  const { page, problems } = await openDocs(context, null, "");
  const operation = (path) => page.locator(`.opblock-post:has([data-path="/v1/entities/${path}"])`);
  const adding = operation("counter/{id}/add");
  const added = await execute(page, adding, { id: "eu%2Falice" }, '{"by": 9007199254740993}');
  assert.equal(added.answer.id, "eu/alice");
  await adding.locator(".live-responses-table").getByText('"value": 9007199254740993').waitFor();
  await picture(page, "docs-number");

  await execute(page, operation("transfer/{id}/start"));
  assert.deepEqual(problems, []);
});
