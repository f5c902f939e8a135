// The TypeScript client in Chromium, while a node of its cluster is killed.

import assert from "node:assert/strict";
import { test } from "node:test";
import { onSocket, serveClient } from "./client-servers.js";
import { full, launch, openPage, startCluster, until } from "../../../loadtests/scenarios/javascript/harness.js";

const ENTITIES = 200;
/** The number of counters that get a command in each round. */
const CHANGED = full ? ENTITIES : 30;

/** Runs in the page. It watches all counters, and adds 1 to the first ones in each round. */
async function application([url, entities, changed, socket]) {
  // The time for which a request waits for one of the browser's connections counts too, and the machine may be busy.
  const berth = (await import("/index.js")).connect({ url, socket, attemptMs: 30_000, deadlineMs: 60_000 });
  const counters = Array.from({ length: entities }, (_, index) => berth.counter(`c${index}`));
  globalThis.shown = [];
  counters.forEach((counter, index) => counter.watch(({ state }) => (globalThis.shown[index] = state?.value ?? 0)));
  globalThis.round = () => Promise.all(counters.slice(0, changed).map(async (counter) => (await counter.add({ by: 1 })).reply));
}

test("a page follows 200 entities over one connection through a failover, and its commands are answered", async (context) => {
  const site = await serveClient();
  context.after(site.stop);
  const [cluster, browser] = await Promise.all([startCluster({ nodes: 3, shards: 3, gateway: `cors_origins = ["${site.url}"]` }), launch()]);
  context.after(() => Promise.all([browser.close(), cluster.stop()]));
  const { page, problems } = await openPage(browser);
  const streams = [];
  page.on("request", (request) => request.method() === "POST" && request.url().endsWith("/v1/watch") && streams.push(request));
  const sockets = [];
  page.on("websocket", (socket) => sockets.push(socket));
  const allShow = (value) => until(`all counters to show ${value}`, async () =>
    (await page.evaluate("shown")).filter((shown, index) => shown === (index < CHANGED ? value : 0)).length === ENTITIES);
  const owners = async () => (await (await fetch(`${cluster.admin}/v1/cluster/shards`)).json()).shards.map(({ owner }) => owner);

  await page.goto(site.url);
  await page.evaluate(application, [cluster.url, ENTITIES, CHANGED, onSocket]);
  await allShow(0);
  const owner = await until("an owner", async () => (await owners())[0]);
  const first = page.evaluate("round()");
  await until("the first change", () => page.evaluate("shown.includes(1)"));
  await cluster.nodes.find(({ id }) => id === owner).kill();
  assert.deepEqual(await first, Array(CHANGED).fill(1));
  // This round is sure to reach the new owner, however many commands were answered before the kill.
  assert.deepEqual(await page.evaluate("round()"), Array(CHANGED).fill(2));
  await allShow(2);
  assert.notEqual((await owners())[0], owner);
  const watched = streams.map((stream) => stream.postDataJSON().entities.length);
  assert.deepEqual([onSocket ? sockets.length : watched, problems], [onSocket ? 1 : [ENTITIES], []]);
});
