// The schemas and the repeated parameters of the page /docs, in Chromium.

import assert from "node:assert/strict";
import { test } from "node:test";
import { connect } from "../../../shared/typescript/src/index.js";
import { offScreen, violationsOf } from "../../../loadtests/javascript/accessibility.js";
import { launch, openPage, startBerth } from "../../../loadtests/javascript/harness.js";

test("/docs shows the fields of states and replies, and takes several conditions", async (context) => {
  const [cluster, browser] = await Promise.all([startBerth({ nodes: 1, shards: 1 }), launch()]);
  context.after(() => Promise.all([browser.close(), cluster.stop()]));
  const berth = connect({ url: cluster.url });
  for (const quantity of [1, 2, 3])
    await berth.entity("cart", `of-${quantity}`).execute("add-item", { sku: "tea", quantity, unitPriceCents: 100 });
  const { page, problems } = await openPage(browser);
  await page.goto(`${cluster.url}/docs`);
  const open = async (call) => {
    const block = page.locator(`.operation[data-text^="${call} "]`);
    await block.locator("summary").first().click();
    await block.getByRole("button", { name: "Send" }).waitFor();
    return block;
  };
  const answer = await (await open("post /v1/entities/cart/{id}/add-item")).locator("dd").first().innerText();
  assert.match(answer, /reply object \| null.*totalCents integer \(uint64\)\s+Total price after the command/s);
  assert.match(answer, /state object.*items map of object.*unitPriceCents integer.*status "open" \| "checkedOut"/s);

  const query = await open("get /v1/entities/{kind}");
  await query.getByLabel("kind").fill("cart");
  await query.getByLabel("where (query)").fill("totalCents:gt:100");
  await query.getByRole("button", { name: "Add another where" }).click();
  await page.keyboard.type("totalCents:lt:300\n");
  const body = query.getByLabel("Body of the answer");
  await body.getByText("entities").waitFor();
  assert.deepEqual(JSON.parse(await body.innerText()).entities.map(({ id }) => id), ["of-2"]);
  assert.deepEqual(await violationsOf(page), []);
  await page.setViewportSize({ width: 375, height: 700 });
  assert.deepEqual(await offScreen(page), []);

  await page.evaluate(() => document.querySelectorAll(".operation").forEach((block) => (block.open = true)));
  await page.locator(".operation").last().getByRole("button", { name: "Send" }).waitFor();
  assert.deepEqual([(await page.locator("main").textContent()).includes("$ref"), problems], [false, []]);
});
