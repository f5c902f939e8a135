// Takes screenshots of every view of the console, in light and dark and on a phone, from a real cluster with a small shop's traffic.
// They go to loadtests/scenarios/javascript/screenshots, and that of a chain to gateway/. BERTH_PROGRAMS names the
// programs' folder.

import { execFileSync } from "node:child_process";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { connect } from "../../../shared/typescript/src/index.js";
import { launch, openPage, programs, root, startBerth, startCluster } from "../../../loadtests/scenarios/javascript/harness.js";

const NODE = `
feed.kinds = ["*"]
indexes = [{ kind = "cart", on = ["status", "totalCents"] }]
cluster.replace_after = "8s"`;
const PRICES = { tea: 450, cups: 1200, kettle: 3900, honey: 680, scones: 320 };
const VIEWS = {
  capacity: "capacity",
  entities: "entities/cart",
  entity: "entities/cart/cart-1?version=6",
  causes: "entities/account/account-4?command=deposit",
  activity: "activity",
  feed: "feed",
  consumers: "consumers",
};
const DESKTOP = { width: 1280, height: 760 };
const PHONE = { width: 375, height: 740 };
const folder = join(root, "loadtests/scenarios/javascript/screenshots");

const cluster = await startCluster({
  nodes: 6,
  shards: 24,
  zones: ["eu-west-a", "eu-west-b", "eu-west-c"],
  node: NODE,
});
const berth = connect({ url: cluster.url });
const browser = await launch();
const { page } = await openPage(browser, { viewport: DESKTOP });
const closing = new AbortController();

for (let number = 0; number < 20; number++) {
  await berth.entity("account", `account-${number}`).execute("open");
  await berth.entity("account", `account-${number}`).execute("deposit", { amountCents: 500_000 });
}
const shop = Promise.all([trade(), consume("mailer", ["cart"]), consume("ledger", ["account", "transfer"])]);

await page.goto(cluster.admin);
await sleep(10_000);
const victim = cluster.nodes[4];
await victim.kill();
await page.getByText("took over").first().waitFor();
victim.start();
await page.getByText(`${victim.address} took over`).first().waitFor();
await sleep(11_000);
await page.getByText("Healthy").waitFor();
await shoot("cluster");
for (const [name, route] of Object.entries(VIEWS)) await visit(cluster.admin, name, route);
await page.goto(`${cluster.admin}/console/#/${VIEWS.entity}`);
for (const action of ["Export", "Delete", "Erase"]) {
  await page.getByRole("button", { name: `${action}…` }).click();
  await shoot(action.toLowerCase());
  await page.keyboard.press("Escape");
}
await visit(cluster.admin, "chain", "entities/transfer/transfer-8?chain=2");
await page.screenshot({ path: join(root, "gateway/console-chain.png"), clip: { x: 0, y: 0, width: 1280, height: 600 } });
await page.goto(`${cluster.admin}/console/#/cluster`);
await sleep(2000);
await victim.kill();
await page.locator(".tile.incoming[href]").first().waitFor();
await shoot("moves");
closing.abort();
await shop;
await cluster.stop();

// Without its agenda, a node parks every message.
const stuck = await startBerth({ config: "node.shard.agenda = false" });
for (let number = 1; number <= 4; number++) {
  const body = { from: `account-${number}`, to: "account-0", amountCents: 100 };
  await connect({ url: stuck.url }).entity("transfer", `transfer-${number}`).execute("start", body);
}
await visit(stuck.admin, "messages", "messages");
await stuck.stop();

// A project of `berth init`, with a script that throws, and then with one that is refused.
const project = mkdtempSync(join(tmpdir(), "berth-project-"));
execFileSync(join(programs, "berth"), ["init", project]);
const file = join(project, "kinds/seat.ts");
const source = readFileSync(file, "utf8");
writeFileSync(file, source.replace('return reject("taken", "the seat is taken")', 'throw new Error("it is taken")'));
const scripted = await startBerth({ shards: 6, args: ["--kinds", join(project, "kinds"), "--page-port", "0"] });
await page.goto(`${scripted.admin}/console/#/deployment`);
await page.getByText("Serving").waitFor();
const seat = connect({ url: scripted.url, attemptsMax: 1 }).entity("seat", "a3");
for (const guest of ["Ann", "Bob"]) await seat.execute("hold", { guest }).catch(() => {});
writeFileSync(file, source.replace("20_000", ""));
await page.getByRole("alert").waitFor();
await visit(scripted.admin, "deployment", "deployment");
await Promise.all([browser.close(), scripted.stop()]);
rmSync(project, { recursive: true });

/**
 * @param {string} admin
 * @param {string} name
 * @param {string} route
 */
async function visit(admin, name, route) {
  await page.goto(`${admin}/console/#/${route}`);
  await sleep(2500);
  await shoot(name);
}

/** @param {string} name */
async function shoot(name) {
  for (const colorScheme of /** @type {const} */ (["dark", "light"])) {
    await page.emulateMedia({ colorScheme });
    await page.screenshot({ path: join(folder, `${name}-${colorScheme}.png`) });
  }
  await page.setViewportSize(PHONE);
  await page.screenshot({ path: join(folder, `${name}-phone.png`), fullPage: true });
  await page.setViewportSize(DESKTOP);
}

async function trade() {
  for (let turn = 0; !closing.signal.aborted; turn++) {
    const [sku, unitPriceCents] = Object.entries(PRICES)[turn % 5];
    const cart = berth.entity("cart", `cart-${(turn % 12) + 1}`);
    const transfer = {
      from: `account-${turn % 20}`,
      to: `account-${(turn + 8) % 20}`,
      amountCents: unitPriceCents,
    };
    await Promise.all([
      cart.execute("add-item", { sku, quantity: 1 + (turn % 3), unitPriceCents }),
      turn % 4 === 0 && berth.entity("transfer", `transfer-${turn}`).execute("start", transfer),
      cart.get(),
      berth.entity("account", transfer.from).get(),
      sleep(40 + 25 * Math.sin(turn / 25)),
    ]);
  }
}

/**
 * Keeps a member in a consumer group.
 * @param {string} group
 * @param {string[]} kinds
 */
async function consume(group, kinds) {
  for (let reports = /** @type {object[]} */ ([]); !closing.signal.aborted; await sleep(2000)) {
    const result = await berth
      .entity("berth-consumer", group)
      .execute("sync", { member: `${group}-1`, filter: { kinds }, from: "start", reports });
    const { held } = /** @type {{ held: { partition: number, epoch: number }[] }} */ (result.ok && result.reply);
    reports = held.map(({ partition, epoch }) => ({ partition, epoch, caughtUp: true }));
  }
}
