// Records gateway/hand-off.gif for the README, and takes gateway/console.png for the manual: a one-process cluster under load,
// while a new node takes over its shards. BERTH_PROGRAMS names the programs' folder.

import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { connect } from "../../../shared/typescript/src/index.js";
import { launch, openPage, root, startBerth, until } from "../../../loadtests/scenarios/javascript/harness.js";
import { animate } from "../../../loadtests/scenarios/javascript/gif.js";

const VIEWPORT = { width: 1300, height: 720 };
const DRAWING_MS = 300;
/** The recording ends once this many polls in a row have found no move. */
const CALM_FRAMES = 2;
const FRAMES_MAX = 120;

// With one move at a time, the console's polls see several steps.
const cluster = await startBerth({ nodes: 3, shards: 24, config: "node.cluster.moves_per_node = 1" });
const browser = await launch();
const { page } = await openPage(browser, { viewport: VIEWPORT });
const closing = new AbortController();
const shopping = shop();
/** @type {import("playwright-core").Route[]} */
const held = [];

const nodes = page.getByRole("region", { name: "Nodes", exact: true });
await page.goto(cluster.admin);
await sleep(12_000);
await holdPolls();
const frames = [await nodes.screenshot()];
await page.getByRole("button", { name: "Add a node" }).click();
await page.mouse.move(0, 0);

for (let hasPicture = false, calm = 0; calm < CALM_FRAMES; ) {
  assert.ok(frames.length < FRAMES_MAX, "the shards do not come to rest");
  await showNextPoll();
  frames.push(await nodes.screenshot());
  if (!hasPicture && (await page.locator(".node:has(.tile.incoming) .tile.follower").count()) > 3) {
    await page.screenshot({ path: join(root, "gateway/console.png") });
    hasPicture = true;
  }
  calm = hasPicture && (await page.getByText("None in progress.").isVisible()) ? calm + 1 : 0;
}
writeFileSync(join(root, "gateway/hand-off.gif"), animate(frames));

closing.abort();
await shopping;
await Promise.all([browser.close(), cluster.stop()]);

/** From now on, the page changes only in `showNextPoll`, so that no screenshot has half of a change. */
function holdPolls() {
  return page.route("**/api/overview", (route) => void held.push(route));
}

async function showNextPoll() {
  const route = await until("a poll", () => held.shift());
  await route.fulfill({ response: await route.fetch() });
  await sleep(DRAWING_MS);
}

/** A request that fails ends the recording, because the client makes only one attempt. */
async function shop() {
  const berth = connect({ url: cluster.url, attemptsMax: 1 });
  for (let turn = 0; !closing.signal.aborted; turn++) {
    const cart = berth.entity("cart", `cart-${turn % 200}`);
    const added = cart.execute("add-item", { sku: "tea", quantity: 1, unitPriceCents: 450 });
    await Promise.all([added.then(() => cart.get()), sleep(25)]);
  }
}
