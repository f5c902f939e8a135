// The shop's storefront in Chromium: two customers and a member of staff, through a gateway's restart and a spell offline. Each
// view is checked with axe-core at two widths, and its screenshots go to screenshots/.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdtemp, readFile, rm } from "node:fs/promises";
import { createRequire } from "node:module";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { fillCatalogue } from "../../../deploy/local/examples/shop/storefront/catalogue.js";
import { startProvider } from "../../../deploy/local/examples/shop/storefront/provider.js";
import { violationsOf } from "./accessibility.js";
import { freePorts, launch, openPage, programs, root, startCluster, until } from "./harness.js";

const STOREFRONT = join(root, "deploy/local/examples/shop/storefront");
const KINDS = join(STOREFRONT, "../typescript");
const SIZES = { phone: { width: 375, height: 740 }, desktop: { width: 1280, height: 860 } };
const stops = [];
let browser, provider, shop, site, ann, bob, staff;

/** The node and the gateway are processes of their own, so that the gateway can die alone. */
before(async () => {
  [provider, site] = (await freePorts(2)).map((port) => `http://127.0.0.1:${port}`);
  const folder = await mkdtemp(join(tmpdir(), "berth-storefront-"));
  stops.push(() => rm(folder, { recursive: true }));
  const services = await startProvider(Number(new URL(provider).port));
  stops.push(() => services.close().closeAllConnections());
  const config = (await readFile(join(STOREFRONT, "../shop.toml"), "utf8")).replaceAll("127.0.0.1:9000", new URL(provider).host);
  const tables = (name) => config.split(/^(?=\[)/m).filter((table) => table.startsWith(`[${name}.`)).join("").replaceAll(`[${name}.`, "[");
  const settings = { node: `[scripts]\nenabled = true\n${tables("node")}`, gateway: `cors_origins = ["${site}"]\n${tables("gateway")}` };
  shop = await startCluster({ nodes: 1, shards: 2, ...settings });
  stops.push(shop.stop);
  await until("the deployment", () => execFileSync(join(programs, "berth"), ["deploy", KINDS, "--url", shop.admin]));
  await fillCatalogue(shop.url, provider);

  Object.assign(process.env, { VITE_BERTH_URL: shop.url, SHOP_PROVIDER_URL: provider });
  const vite = await import(createRequire(join(STOREFRONT, "package.json")).resolve("vite"));
  const options = { root: STOREFRONT, logLevel: "warn", build: { outDir: join(folder, "site"), emptyOutDir: true } };
  await vite.build(options);
  const server = await vite.preview({ ...options, preview: { port: Number(new URL(site).port), strictPort: true } });
  browser = await launch();
  stops.unshift(() => browser.close(), server.close);
});

after(async () => {
  for (const stop of stops) await stop();
});

async function visitor() {
  const { page, problems } = await openPage(browser, { viewport: SIZES.desktop });
  await page.goto(site);
  return {
    page,
    problems,
    press: (name) => page.getByRole("button", { name }).click(),
    follow: (name) => page.getByRole("link", { name }).first().click(),
    type: (label, text) => page.getByLabel(label, { exact: true }).fill(text),
    sees: (text) => page.getByText(text).first().waitFor(),
    loses: (text) => page.getByText(text).first().waitFor({ state: "detached" }),
    has: (name, quantity) => page.getByLabel(`${name} in your cart`).getByText(String(quantity), { exact: true }).waitFor(),
    lists: (selector, texts) => until(`${texts}`, async () => String(await page.locator(selector).allTextContents()) === String(texts)),
  };
}

async function inspect({ page }, name) {
  for (const [device, size] of Object.entries(SIZES)) {
    await page.setViewportSize(size);
    await page.evaluate(() => document.fonts.ready.then(() => scrollTo(0, 0)));
    await page.screenshot({ path: join(root, `loadtests/scenarios/javascript/screenshots/storefront-${name}-${device}.png`) });
    assert.deepEqual(await violationsOf(page), [], `${name}, ${device}`);
    assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), `${name} is wider than a ${device}`);
  }
}

async function verify(user, address) {
  await user.type("E-mail address", address);
  await user.press("Send a code");
  await user.press("fill in the code");
  if (user === ann) await inspect(ann, "checkout");
  await user.press("Verify");
  await user.sees(`${address} is verified.`);
}

async function say(user, text) {
  await user.type("Message", text);
  await user.press("Send");
}

async function read(user, path) {
  const { access_token: token } = await (await fetch(`${provider}/id/sign-in/${user}`, { method: "POST" })).json();
  return (await fetch(`${shop.url}/v1/${path}`, { headers: { authorization: `Bearer ${token}` } })).json();
}

test("users sign in, search, and fill their carts", async () => {
  [ann, bob, staff] = [await visitor(), await visitor(), await visitor()];
  await ann.type("Your name", "Ann");
  await inspect(ann, "sign-in");
  await bob.type("Your name", "bob");
  await Promise.all([ann.press(/^Sign in$/), bob.press(/^Sign in$/), staff.press("Sign in as staff")]);
  await ann.follow("Cart");
  await ann.sees("Your cart is empty");
  await inspect(ann, "empty-cart");
  await ann.follow("Shop");
  await ann.type("Search", "jap");
  await ann.lists(".product h2", ["Sencha", "Gyokuro"]);
  await inspect(ann, "search");
  await ann.press("Black");
  await ann.sees("Nothing matches");
  await inspect(ann, "no-match");
  await ann.press("Show everything");
  for (const name of ["Gyokuro", "Gyokuro", "Assam"]) await ann.press(`Add one ${name}`);
  for (const name of ["Gyokuro", "Gyokuro"]) await bob.press(`Add one ${name}`);
  await inspect(ann, "shop");
  await ann.follow("Cart");
  await ann.sees("€54.50");
  await inspect(ann, "cart");
});

test("one customer pays, and the other finds the tea gone", async () => {
  await staff.follow("Orders");
  await ann.follow("Check out");
  await verify(ann, "ann@example.com");
  await ann.page.getByLabel("A declined card").check();
  await ann.press("Pay €54.50");
  await ann.sees("The card was declined.");
  await inspect(ann, "declined");
  await ann.follow("Back to your cart");
  await ann.follow("Check out");
  await ann.page.getByRole("button", { name: "Pay €54.50" }).dblclick();
  await ann.sees("Thank you!");
  await ann.lists("nav .count", []);
  await inspect(ann, "paid");
  await ann.follow("All orders");
  await ann.lists(".status", ["Paid", "Not paid"]);
  await inspect(ann, "orders");

  await bob.sees("Only 1 left");
  await bob.follow("Cart");
  await bob.follow("Check out");
  await verify(bob, "bob@example.com");
  await bob.press("Pay €48.00");
  await bob.sees("A product has run out.");
  await staff.lists(".figures dd", ["€54.50", 1, 2]);
  await inspect(staff, "sales");
  await bob.page.goto(`${site}/${await ann.page.locator("a.order").first().getAttribute("href")}`);
  await bob.sees("There is no such order");
  await bob.follow("Cart");
  await bob.sees("Only 1 left");
  await staff.follow("Stock");
  await inspect(staff, "stock");
  await staff.press("Add 10 Gyokuro");
  await bob.loses("Only 1 left");
});

test("a customer and staff talk in a room", async () => {
  await Promise.all([ann.follow("Support"), staff.follow("Support")]);
  await inspect(ann, "support");
  await ann.press("New conversation");
  await say(ann, "How hot should the water be for <b>Gyokuro</b>?");
  await staff.sees("A customer is waiting");
  await inspect(staff, "invitation");
  await staff.press("Join");
  await staff.sees("<b>Gyokuro</b>");
  await say(staff, "About 60 °C, for two minutes.");
  await ann.sees("About 60 °C");
  await inspect(ann, "room");
  await say(ann, "x".repeat(4001));
  await ann.sees("Use up to 4,000 bytes.");
  await ann.lists(".unconfirmed", []);
});

test("nothing is lost or doubled while the gateway restarts", async () => {
  await shop.gateway.kill();
  await Promise.all([ann, bob, staff].map((user) => user.sees("Reconnecting to the shop")));
  await say(ann, "Are you still there?");
  await ann.sees("Sending…");
  await bob.press("Add one Gyokuro");
  await bob.has("Gyokuro", 3);
  shop.gateway.start();
  await Promise.all([ann, bob, staff].map((user) => user.loses("Reconnecting to the shop")));
  await staff.sees("Are you still there?");
  await bob.follow("Check out");
  await bob.press("Pay €72.00");
  await bob.sees("Thank you!");
});

test("a page that was offline catches up, and sends what it has kept", async () => {
  await bob.follow("Keep shopping");
  await bob.lists("nav .count", []);
  for (const { page } of [ann, bob]) {
    await page.context().setOffline(true);
    // The emulation spares open requests, which a real outage would break.
    await page.evaluate(() => window.stop());
  }
  await bob.press("Add one Rooibos");
  await bob.has("Rooibos", 1);
  await say(staff, "We are back.");
  await staff.lists(".unconfirmed", []);
  await say(ann, "Thank you!");
  await ann.sees("You are offline.");
  await inspect(ann, "offline");
  assert.equal(await ann.page.getByText("We are back.").count(), 0);
  assert.deepEqual((await read("bob", "entities/cart/bob")).state.items, {});

  await ann.page.context().setOffline(false);
  await bob.has("Rooibos", 1);
  await bob.page.context().setOffline(false);
  await bob.loses("This page may be out of date.");
  await until("Bob's command", async () => (await read("bob", "entities/cart/bob")).state.items.rooibos);
  await bob.has("Rooibos", 1);
  assert.deepEqual((await read("bob", "entities/cart/bob")).state.items, { rooibos: 1 });
  const said = ["How hot should the water be for <b>Gyokuro</b>?", "About 60 °C, for two minutes.", "Are you still there?", "We are back.", "Thank you!"];
  for (const user of [ann, staff]) await user.lists(".message:not(.unconfirmed) p", said);
  for (const user of [ann, bob, staff]) await user.lists(".outage p, .unconfirmed", []);

  const charged = Object.values(await (await fetch(`${provider}/payments/ledger`)).json()).filter(({ status }) => status === "charged");
  assert.deepEqual(charged.map(({ cents }) => cents).sort(), [5450, 7200]);
});

test("the next user of a tab sees nothing of the last", async () => {
  await bob.press("Sign out");
  await bob.type("Your name", "eve");
  await bob.press(/^Sign in$/);
  await bob.follow("Cart");
  await bob.sees("Your cart is empty");
  await bob.follow("Orders");
  await bob.sees("No orders yet");
  assert.deepEqual([ann, bob, staff].flatMap(({ problems }) => problems), []);
});

test("the storefront's types are those of the shop", async () => {
  const generated = execFileSync(join(programs, "berth"), ["types", "--kinds", KINDS], { encoding: "utf8" });
  assert.equal(await readFile(join(STOREFRONT, "src/kinds.d.ts"), "utf8"), generated, "write kinds.d.ts again, as the README says");
});
