// The page /docs in Chromium.

import assert from "node:assert/strict";
import { execSync } from "node:child_process";
import { test } from "node:test";
import { launch, openPage, startBerth } from "../../../loadtests/javascript/harness.js";

test("/docs opens with a first call that works, and shows bodies before headers", async (context) => {
  const [cluster, browser] = await Promise.all([startBerth({ nodes: 1, shards: 1 }), launch()]);
  context.after(() => Promise.all([browser.close(), cluster.stop()]));
  const { page, problems } = await openPage(browser);
  await page.goto(`${cluster.url}/docs`);
  const first = page.locator("#first");
  await first.getByLabel(/^id/).fill("it's/<b>");
  await first.getByRole("button", { name: "Send" }).click();
  await first.getByText('"version": 1').waitFor();

  const text = await page.locator("body").innerText();
  const places = ["A first call", "Body", "Request headers", '"version": 1', "Response headers", "All calls\n"].map((part) => text.indexOf(part));
  assert.ok(places.every((place, index) => place > (places[index - 1] ?? 0)), text);
  assert.doesNotMatch(text, /\b50[34]\b/);
  const answer = JSON.parse(execSync(await first.getByLabel("The same call with curl").innerText(), { encoding: "utf8", stdio: "pipe" }));
  assert.deepEqual([answer.id, answer.version, problems], ["it's/<b>", 2, []]);
});
