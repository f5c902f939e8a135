// The socket in Chromium, behind the real proxies with their shipped files. The first run installs them, which needs Python; see
// loadtests/compatibility/proxies/run.py.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { readFile } from "node:fs/promises";
import { createServer } from "node:http";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { after, before, test } from "node:test";
import { identity } from "../../../deploy/local/examples/pages/identity.js";
import { launch, openPage, root, startCluster, startGateway, until } from "./harness.js";

const TABS = 20;
/** The tokens of this user expire after a few seconds. */
const BRIEF = "brief";
const stops = [];
let browser, cluster, gateways, site, foreignSite;

/** Serves an empty page, the client and an identity provider. */
async function startSite() {
  const signIn = identity((user) => ({ aud: "pages", ...(user === BRIEF && { exp: Math.ceil(Date.now() / 1000) + 4 }) }));
  const server = createServer((request, response) =>
    signIn(request, response, async () => {
      const name = /^\/client\/([\w-]+\.js)$/.exec(request.url)?.[1];
      response.setHeader("content-type", name ? "text/javascript" : "text/html");
      response.end(name ? await readFile(join(root, "shared/typescript/src", name)) : "<!doctype html><title>Test</title>");
    }),
  );
  await once(server.listen(0, "127.0.0.1"), "listening");
  stops.push(() => server.close().closeAllConnections());
  return `http://127.0.0.1:${server.address().port}`;
}

before(async () => {
  [site, foreignSite] = [await startSite(), await startSite()];
  const jwt = `[auth.jwt]\nissuer = "${site}/id"\naudience = "pages"\nleeway = "0s"\ndefault_roles = ["read", "write"]`;
  const gateway = `cors_origins = ["${site}"]\nleave_delay = "0s"\n${jwt}`;
  cluster = await startCluster({ gateway });
  gateways = [{ ...cluster.gateway, url: cluster.url, admin: cluster.admin }, await startGateway(cluster, gateway)];
  browser = await launch();
  stops.unshift(() => browser.close(), gateways[1].kill, cluster.stop);
});

after(async () => {
  for (const stop of stops) await stop();
});

/** Returns the URL of a proxy before both gateways, which ends with the test. */
async function startProxy(t, name, settings = "deploy") {
  const words = [name, settings, ...gateways.map(({ url }) => new URL(url).port)];
  const proxy = spawn(join(root, "loadtests/compatibility/proxies/serve.py"), words, { stdio: ["pipe", "pipe", "inherit"] });
  const closed = once(proxy, "close");
  t.after(() => proxy.stdin.end() && closed);
  for await (const line of createInterface(proxy.stdout)) if (line.startsWith("http://")) return line;
  throw new Error(`${name} did not start`);
}

/** Opens a profile, whose tabs share the browser's six connections per host. */
async function openProfile(t) {
  const { page, problems } = await openPage(browser);
  t.after(() => page.context().close());
  t.after(() => assert.deepEqual(problems, []));
  return page;
}

/** Lets a tab watch a counter. `window.seen` has all that its client reports, and each socket that it opens. */
async function watchCounter(page, url, id, user = "ann") {
  await page.goto(site);
  await page.evaluate(
    async ({ url, id, user }) => {
      const seen = (window.seen = { value: 0, outages: [], errors: [], sockets: [], tokens: 0, sent: 0, acknowledged: 0 });
      window.WebSocket = class extends WebSocket {
        constructor(...words) {
          super(...words);
          const socket = { wasGreeted: false, commands: 0 };
          seen.sockets.push(socket);
          this.addEventListener("message", ({ data }) => {
            socket.wasGreeted ||= "user" in JSON.parse(data);
            socket.commands += JSON.parse(data).status === 200;
          });
        }
      };
      // Like the libraries of identity providers, this keeps a token until shortly before it expires.
      let kept;
      async function token() {
        if (kept && JSON.parse(atob(kept.split(".")[1].replaceAll("-", "+").replaceAll("_", "/"))).exp > Date.now() / 1000 + 2) return kept;
        kept = (await (await fetch(`/id/sign-in/${user}`, { method: "POST" })).json()).access_token;
        seen.tokens += 1;
        return kept;
      }
      const counter = (await import("/client/index.js")).connect({ url, token }).counter(id);
      counter.watch(({ state }) => (seen.value = state?.value ?? 0), {
        onStatus: (isConnected, cause) => isConnected || seen.outages.push(String(cause)),
        onError: (error) => seen.errors.push(String(error)),
      });
      window.add = () => {
        seen.sent += 1;
        return counter.add({ by: 1 }).then(
          () => (seen.acknowledged += 1),
          (error) => seen.errors.push(String(error)),
        );
      };
    },
    { url, id, user },
  );
}

const seenBy = (page) => page.evaluate(() => window.seen);
const hasSocket = async (page) => (await seenBy(page)).sockets.some(({ wasGreeted }) => wasGreeted);
const keepAdding = (page) => page.evaluate(() => void (window.timer = setInterval(window.add, 200)));

/** Stops adding, and checks that each command had one effect, and that the page has noticed nothing. */
async function assertUndisturbed(page) {
  await page.evaluate(() => clearInterval(window.timer));
  const seen = await until("the last command", async () => {
    const now = await seenBy(page);
    return (now.errors.length > 0 || (now.acknowledged === now.sent && now.value >= now.sent)) && now;
  });
  assert.deepEqual([seen.errors, seen.outages, seen.value], [[], [], seen.sent]);
  return seen;
}

for (const name of ["nginx", "HAProxy", "Traefik", "Caddy", "Envoy"]) {
  test(`twenty tabs work behind ${name}`, async (t) => {
    const [url, first] = [await startProxy(t, name), await openProfile(t)];
    const tabs = [];
    while (tabs.length < TABS) {
      tabs.push(tabs.length > 0 ? await first.context().newPage() : first);
      await watchCounter(tabs.at(-1), url, name);
      await until(`the socket of tab ${tabs.length}`, () => hasSocket(tabs.at(-1)));
    }
    await Promise.all(tabs.map((tab) => tab.evaluate(() => window.add())));
    for (const tab of tabs) {
      await until("all commands to show", async () => (await seenBy(tab)).value === TABS);
      const { errors, outages, sockets } = await seenBy(tab);
      assert.deepEqual([errors, outages, sockets], [[], [], [{ wasGreeted: true, commands: 1 }]]);
    }
  });
}

// With their default settings, nginx drops the upgrade, and Envoy refuses it.
for (const name of ["nginx", "Envoy"]) {
  test(`a page uses HTTP where ${name} passes no upgrade`, async (t) => {
    const page = await openProfile(t);
    await watchCounter(page, await startProxy(t, name, "default"), `without-${name}`);
    await until("an attempt", async () => (await seenBy(page)).sockets.length > 0);
    await keepAdding(page);
    await until("ten commands", async () => (await seenBy(page)).value >= 10);
    await assertUndisturbed(page);
    assert.equal(await hasSocket(page), false);
  });
}

test("a foreign origin gets no socket, even with a valid token", async (t) => {
  const [page, proxy] = [await openProfile(t), await startProxy(t, "nginx")];
  const { access_token: token } = await (await fetch(`${site}/id/sign-in/ann`, { method: "POST" })).json();
  async function attempt(origin, url) {
    await page.goto(origin);
    const open = ({ url, token }) =>
      new Promise((resolve) => {
        const socket = new WebSocket(`${url.replace("http", "ws")}/v1/socket`, "berth.1");
        socket.addEventListener("open", () => socket.send(JSON.stringify({ auth: token })));
        socket.addEventListener("message", ({ data }) => resolve(JSON.parse(data).user));
        socket.addEventListener("close", () => resolve("refused"));
      });
    return page.evaluate(open, { url, token });
  }
  for (const url of [cluster.url, proxy]) assert.deepEqual([await attempt(site, url), await attempt(foreignSite, url)], ["jwt:ann", "refused"]);
});

test("ten expiries of a token report no outage", async (t) => {
  const [busy, idle, url] = [await openProfile(t), await openProfile(t), await startProxy(t, "nginx")];
  await watchCounter(busy, url, "expiries", BRIEF);
  await watchCounter(idle, url, "idle", BRIEF);
  await keepAdding(busy);
  // The tenth token has expired by the time of the thirteenth.
  for (const page of [busy, idle]) await until("new tokens", async () => (await seenBy(page)).tokens >= 13, 120_000);
  await idle.evaluate(() => window.add());
  for (const page of [busy, idle]) assert.equal((await assertUndisturbed(page)).sockets.length, 1);
});

test("a rolling update reports no outage", async (t) => {
  const pages = [];
  for (const name of ["nginx", "Traefik"]) {
    pages.push(await openProfile(t));
    await watchCounter(pages.at(-1), await startProxy(t, name), `rolling-${name}`);
    await until("a socket", () => hasSocket(pages.at(-1)));
    await keepAdding(pages.at(-1));
  }
  for (const program of [...gateways, ...cluster.nodes]) {
    // After SIGTERM, a node would leave the cluster for good.
    await program.end(gateways.includes(program) ? "SIGTERM" : "SIGINT");
    program.start();
    await until("the program to be ready", async () => (await fetch(`${program.admin}/readyz`)).ok);
    // This gives Traefik's health check the time that `minReadySeconds` would.
    for (const page of pages) {
      const { value } = await seenBy(page);
      await until("further commands", async () => (await seenBy(page)).value >= value + 10);
    }
  }
  for (const page of pages) {
    const { sockets } = await assertUndisturbed(page);
    assert.ok(sockets.length > 1 && sockets.at(-1).commands > 0, `the page has not moved to a new socket: ${JSON.stringify(sockets)}`);
  }
});
