// Pages in Chromium against a real cluster over HTTP/1.1: many live things in two tabs, and a foreign host name.

import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import http from "node:http";
import { join } from "node:path";
import { test } from "node:test";
import { onSocket, serveClient } from "./client-servers.js";
import { launch, openPage, root, startBerth, startCluster, until } from "../../../loadtests/scenarios/javascript/harness.js";

/** Runs in the page. `shown` has the value that each watch and each live query shows. */
async function application([url, socket]) {
  const headers = { baggage: "release=1", "x-request-id": "17" };
  // The machine may be busy.
  const berth = (globalThis.berth = (await import("/index.js")).connect({ url, headers, socket, attemptMs: 30_000, deadlineMs: 60_000 }));
  const shown = (globalThis.shown = []);
  for (let index = 0; index < 200; index += 1) berth.counter(`c${index}`).watch(({ version }) => (shown[index] = version));
  for (let index = 0; index < 10; index += 1) {
    const where = [["status", "eq", "open"], ["totalCents", "gt", index]];
    berth.watchQuery("cart", { where }, ({ entities }) => (shown[200 + index] = entities.length));
    berth.watchTotals("cart", { where }, ({ groups }) => (shown[210 + index] = groups[0].count));
  }
}

test("two tabs with 20 live queries and 200 watches each run commands with their own headers", async (context) => {
  const site = await serveClient();
  context.after(site.stop);
  const [cluster, browser] = await Promise.all([startBerth({ args: ["--cors-origin", site.url] }), launch()]);
  context.after(() => Promise.all([browser.close(), cluster.stop()]));
  const { page, problems } = await openPage(browser);
  // Tabs of one profile share its six connections.
  const tabs = [page, await page.context().newPage()];
  for (const tab of tabs) {
    await tab.goto(site.url);
    await tab.evaluate(application, [cluster.url, onSocket]);
  }
  const allShow = async (value) => {
    const expected = Array.from({ length: 220 }, (_, index) => (index === 0 || index >= 200 ? value : 0)).join();
    for (const tab of tabs) await until(`the value ${value}`, async () => (await tab.evaluate("shown.join()")) === expected);
  };
  await allShow(0);
  for (const [index, tab] of tabs.entries()) {
    await tab.evaluate(`berth.counter("c0").add({ by: 1 })`);
    await tab.evaluate(`berth.cart("${index}").addItem({ sku: "tea", quantity: 1, unitPriceCents: 100 })`);
    await allShow(index + 1);
  }
  assert.deepEqual(problems, []);
});

/** Returns the status of a POST that a page under the name `host` sends to its own origin, which is `url`. */
function postAs(host, url) {
  return new Promise((resolve, reject) => {
    const request = http.request(url, { method: "POST", headers: { host, origin: `http://${host}` } });
    request.on("response", (response) => resolve(response.resume().statusCode)).on("error", reject).end();
  });
}

test("berth refuses pages under foreign host names", async (context) => {
  const clusters = await Promise.all([startBerth(), startBerth({ args: ["--allowed-host", "shop.test"] }), startCluster({ nodes: 1, shards: 1 })]);
  context.after(() => Promise.all(clusters.map((cluster) => cluster.stop())));
  const [local, named, separate] = clusters;
  const add = "/v1/entities/counter/a/add";
  for (const [host, url, status] of [
    ["rebound.test:8080", local.url + add, 403],
    ["rebound.test:8090", `${local.admin}/v1/cluster/split`, 403],
    ["shop.test:8080", named.url + add, 200],
    ["localhost:8080", local.url + add, 200],
    ["rebound.test:8080", separate.url + add, 403],
    ["rebound.test:7490", `${separate.nodes[0].admin}/drain`, 403],
  ]) assert.equal(await postAs(host, url), status, `${host} at ${url}`);
});

test("the shipped proxies pass on the port of Host", async () => {
  for (const file of ["deploy/proxies/nginx.conf", "deploy/compose.yaml"]) {
    const values = (await readFile(join(root, file), "utf8")).match(/(?<=proxy_set_header Host \$+)\w+/g);
    assert.deepEqual([...new Set(values)], ["http_host"], file);
  }
});

test("seven tabs without a socket stay live, and leave room for commands", { skip: onSocket }, async (context) => {
  const site = await serveClient();
  context.after(site.stop);
  const [cluster, browser] = await Promise.all([startBerth({ args: ["--cors-origin", site.url] }), launch()]);
  context.after(() => Promise.all([browser.close(), cluster.stop()]));
  const { page } = await openPage(browser);
  await page.goto(site.url);
  // Clients of one page compete for connections and locks as tabs do.
  await page.evaluate(async (url) => {
    const { connect, watchHistory } = await import("/index.js");
    const shown = (globalThis.shown = Array(14).fill(null));
    for (let tab = 0; tab < 7; tab += 1) {
      const cart = (globalThis.cart = connect({ url, socket: false }).cart("shared"));
      cart.watch(({ version }) => (shown[tab] = version));
      watchHistory(cart, {}, ({ events }) => (shown[7 + tab] = events.length));
    }
  }, cluster.url);
  const allShow = (value) => until(`the value ${value}`, () => page.evaluate((wanted) => globalThis.shown.every((each) => each === wanted), value));
  await allShow(0);
  assert.ok(await page.evaluate(async () => (await globalThis.cart.addItem({ sku: "tea", quantity: 1, unitPriceCents: 100 })).ok));
  await allShow(1);
});
