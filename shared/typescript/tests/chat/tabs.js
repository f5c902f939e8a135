// Serves page.js, and drives tabs of it that share one profile and one outbox.

import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { fileURLToPath } from "node:url";
import { serve } from "../client-servers.js";
import { signedToken } from "../client-world.js";
import { until } from "../../../../loadtests/scenarios/javascript/harness.js";

export function serveChat() {
  const esbuild = createRequire(new URL("../../../../loadtests/scenarios/javascript/", import.meta.url))("esbuild");
  const entryPoints = [fileURLToPath(new URL("page.js", import.meta.url))];
  const [{ text }] = esbuild.buildSync({ entryPoints, bundle: true, write: false, define: { "process.env.NODE_ENV": '"production"' } }).outputFiles;
  const html = '<!doctype html><link rel="icon" href="data:,"><main></main><script src="/page.js"></script>';
  return serve(({ url }, response) => response.setHeader("content-type", url === "/" ? "text/html" : "text/javascript").end(url === "/" ? html : text));
}

/** Opens a profile with a room and a network of its own. `storage` is "sound", "full" or "forbidden". */
export async function openProfile(context, { browser, site, club }, storage = "sound") {
  const [profile, room, network] = [await browser.newContext(), await club.room(1), await club.network(context, 10)];
  const [errors, warnings] = [[], []];
  profile.on("weberror", (error) => errors.push(error.error().stack));
  profile.on("console", (message) => message.text().startsWith("berth:") && warnings.push(message.text()));
  context.after(() => profile.close().then(() => assert.deepEqual(errors, [])));

  if (storage === "forbidden") await profile.addInitScript(forbidStorage);
  if (storage === "full") {
    const session = await profile.newCDPSession(await profile.newPage());
    await session.send("Storage.overrideQuotaForOrigin", { origin: site.url, quotaSize: 1 });
  }

  const common = { url: network.url, room: room.id, limit: 100, isNamed: true, outbox: "chat" };
  return {
    room,
    network,
    warnings,
    posts: async () => (await room.stored()).slice(1).map(({ state }) => state),
    openTab: async (settings) => tabOf(await profile.newPage(), site, common).load(settings),
  };
}

function tabOf(page, site, common) {
  const tab = {
    page,
    now: () => page.evaluate("renders.at(-1)"),
    shows: (what, holds) => until(what, async () => holds(await tab.now())),
    write: (text, options) => page.evaluate((given) => globalThis.write(...given), [text, options]),
    set: (change) => page.evaluate((given) => void Object.assign(globalThis.session, given), change),
    records: () => page.evaluate(readRecords),
    stores: (count) => until(`${count} records`, async () => (await tab.records()).length === count),

    /** Loads the page, or loads it again. Its clock is `hours` ahead. */
    async load({ user = "ann", hours = 0, ...settings } = {}) {
      await (page.url() === "about:blank" ? page.goto(site.url) : page.reload());
      await page.evaluate(`{ const { now } = Date; Date.now = () => now() + ${hours * 3_600_000}; undefined; }`);
      await page.evaluate((given) => globalThis.start(given), { ...common, user, token: signedToken(user), ...settings });
      await tab.shows("the page", Boolean);
      return tab;
    },
  };
  return tab;
}

/** Does what a browser does if its user blocks the data of sites. */
function forbidStorage() {
  IDBFactory.prototype.open = () => {
    throw new DOMException("access is denied", "SecurityError");
  };
}

async function readRecords() {
  const resultOf = (request) => new Promise((resolve) => request.addEventListener("success", () => resolve(request.result)));
  if ((await indexedDB.databases()).length === 0) return [];

  const database = await resultOf(indexedDB.open("berth-outbox chat"));
  const records = await resultOf(database.transaction("commands").objectStore("commands").getAll());
  database.close();
  return records.sort((one, other) => one.sequence - other.sequence);
}
