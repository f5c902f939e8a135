// Starts real Berth programs on free loopback ports, and the system's Chromium. Whatever is still running when the test
// process exits is killed.

import { spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { delimiter, join, resolve } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";

/**
 * @import { ChildProcess } from "node:child_process"
 * @import { Browser, BrowserContext, BrowserContextOptions } from "playwright-core"
 * @typedef {{ kill: () => Promise<void>, end: (signal: NodeJS.Signals) => Promise<void>, start: () => void, log: () => string, hasEnded: () => boolean }} Program
 * @typedef {Program & { id: string, address: string, admin: string }} Node
 * @typedef {{ url: string, admin: string, gateway: Program, nodes: Node[], stop: () => Promise<void> }} Cluster
 */

export const root = fileURLToPath(new URL("../../..", import.meta.url));
export const programs = resolve(process.env.BERTH_PROGRAMS ?? join(root, "target/debug"));
/** True for full sizes, and for time limits by the wall clock. */
export const full = process.env.BERTH_FULL === "1";

/** A body for `PUT /v1/deployment`. It has the mark of `berth deploy` but no guards, so the modules must hold no values. */
export const deploymentOf = (/** @type {Record<string, string>} */ modules) =>
  JSON.stringify({ modules: { ...modules, "berth.strict.js": 'import "berth/strict"; // With all guards.\n' } });

/** Only a failing test waits this long. */
const PATIENCE_MS = 60_000;
const LOG_CHARACTERS_MAX = 20_000;

const scratch = mkdtempSync(join(tmpdir(), "berth-browser-"));
/** @type {Set<ChildProcess>} */
const running = new Set();
process.on("exit", () => {
  for (const child of running) child.kill("SIGKILL");
  rmSync(scratch, { recursive: true, force: true, maxRetries: 5 });
});
for (const signal of ["SIGINT", "SIGTERM"]) process.on(signal, () => process.exit(1));

/**
 * Finds free ports that no other running test gets. They are below the range from which Linux picks ports, so they stay free.
 * @param {number} count
 */
export async function freePorts(count) {
  /** @type {number[]} */
  const ports = [];
  while (ports.length < count) {
    nextPort = nextPort < 32_000 ? nextPort + 1 : 12_000;
    const port = nextPort;
    if (!(await claim(port))) continue;
    const server = createServer().listen(port, "127.0.0.1");
    if (await once(server, "listening").catch(() => false)) ports.push(port);
    await new Promise((closed) => server.close(closed));
  }
  return ports;
}
let nextPort = 12_000 + Math.floor(Math.random() * 20_000);

/**
 * Keeps a port from the tests of other processes, by the name that `free_port` of loadtests/harness/process.py describes.
 * @param {number} port
 */
async function claim(port) {
  // Only Linux has abstract sockets.
  if (process.platform !== "linux") return true;
  const socket = createServer().listen(`\0berth-test-${port}`.padEnd(108, "-")).unref();
  return Boolean(await once(socket, "listening").catch(() => false));
}

/**
 * Calls `probe` until its result is truthy, and returns that. An error counts as "not yet".
 * @template T
 * @param {string} what
 * @param {() => T | Promise<T>} probe
 * @returns {Promise<NonNullable<T>>}
 */
export async function until(what, probe, patienceMs = PATIENCE_MS) {
  const deadline = Date.now() + patienceMs;
  for (let cause; ; await sleep(50)) {
    try {
      const result = await probe();
      if (result) return result;
    } catch (error) {
      cause = error;
    }
    if (Date.now() > deadline) throw new Error(`waited ${patienceMs} ms for ${what}`, { cause });
  }
}

/**
 * Starts a cluster in one process. `config` is the TOML of `--config`, and `token` reads its admin port.
 * @param {{ nodes?: number, shards?: number, config?: string, args?: string[], program?: string, token?: string }} [options]
 * @returns {Promise<Cluster>}
 */
export async function startBerth({ nodes = 1, shards = 2, config = "", args = [], program = "berth", token } = {}) {
  const folder = mkdtempSync(join(scratch, "berth-"));
  const [port, adminPort] = await freePorts(2);
  const options = {
    data: join(folder, "data"),
    nodes,
    shards,
    "gateway-port": port,
    "admin-port": adminPort,
    config: save(folder, "berth", config),
  };
  const berth = run(program, [
    ...Object.entries(options).flatMap(([name, value]) => [`--${name}`, String(value)]),
    ...args,
  ]);
  return ready(
    {
      url: `http://127.0.0.1:${port}`,
      admin: `http://127.0.0.1:${adminPort}`,
      gateway: berth,
      nodes: [],
      stop: berth.kill,
    },
    token,
  );
}

/**
 * Starts nodes and a gateway as processes of their own. `node` and `gateway` are further TOML for them. The nodes take
 * turns among `zones`.
 * @param {{ nodes?: number, shards?: number, node?: string, gateway?: string, zones?: string[], token?: string, program?: string }} [options]
 * @returns {Promise<Cluster>}
 */
export async function startCluster({ nodes: count = 3, shards = 3, node = "", gateway = "", zones = [], token, program: name = "berth-node" } = {}) {
  const folder = mkdtempSync(join(scratch, "cluster-"));
  const [listen, adminListen, ...addresses] = (await freePorts(2 + 2 * count)).map((port) => `127.0.0.1:${port}`);
  const peers = addresses.splice(0, count);
  const nodes = peers.map((address, index) => {
    const program = run(name, ["--config", save(folder, "node", node)], {
      BERTH_DATA_DIR: join(folder, `node-${index}`),
      BERTH_LISTEN: address,
      BERTH_ADMIN_LISTEN: addresses[index],
      BERTH_CLUSTER__SEEDS: peers.join(","),
      BERTH_CLUSTER__SHARDS: String(shards),
      BERTH_CLUSTER__REPLICAS: count < 3 ? "1" : "3",
      BERTH_ZONE: zones[index % zones.length],
    });
    return { ...program, id: "", address, admin: `http://${addresses[index]}` };
  });
  const settings = { BERTH_LISTEN: listen, BERTH_ADMIN_LISTEN: adminListen, BERTH_NODES: peers.join(",") };
  const front = run("berth-gateway", ["--config", save(folder, "gateway", gateway)], settings);
  const stop = async () => void (await Promise.all([front, ...nodes].map((program) => program.kill())));
  return ready({ url: `http://${listen}`, admin: `http://${adminListen}`, gateway: front, nodes, stop }, token);
}

/**
 * Starts a further gateway for the nodes of `startCluster`. `config` is its TOML. The caller must kill it.
 * @param {Cluster} cluster
 * @returns {Promise<Program & { url: string, admin: string }>}
 */
export async function startGateway({ nodes }, config = "") {
  const folder = mkdtempSync(join(scratch, "gateway-"));
  const [listen, adminListen] = (await freePorts(2)).map((port) => `127.0.0.1:${port}`);
  const peers = nodes.map(({ address }) => address).join(",");
  const settings = { BERTH_LISTEN: listen, BERTH_ADMIN_LISTEN: adminListen, BERTH_NODES: peers };
  const gateway = run("berth-gateway", ["--config", save(folder, "gateway", config)], settings);
  await until("the gateway to start", async () => (await fetch(`http://${adminListen}/readyz`)).ok);
  return { ...gateway, url: `http://${listen}`, admin: `http://${adminListen}` };
}

/** Starts the Chromium that the variable CHROMIUM names, or the one on PATH. With `keepsPages`, it has its cache for Back. */
export async function launch({ keepsPages = false } = {}) {
  const folders = (process.env.PATH ?? "").split(delimiter);
  const found = ["chromium", "chromium-browser", "google-chrome"]
    .flatMap((name) => folders.map((folder) => join(folder, name)))
    .find(existsSync);
  const executablePath = process.env.CHROMIUM ?? found;
  if (!executablePath)
    throw new Error("Chromium is not on PATH; install it (apt-get install chromium), or set CHROMIUM to its path");
  // Loading this takes a while, and some tests need no browser.
  const { chromium } = await import("playwright-core");
  const args = [
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
  ];
  return chromium.launch({ executablePath, args, ignoreDefaultArgs: keepsPages ? ["--disable-back-forward-cache"] : [] });
}

/**
 * Opens a page with a profile of its own. `problems` collects its uncaught errors, its dialogs, and its violations of the
 * content security policy.
 * @param {Browser} browser
 * @param {BrowserContextOptions} [options]
 */
export async function openPage(browser, options = {}) {
  const context = await browser.newContext({ viewport: { width: 1360, height: 860 }, ...options });
  context.setDefaultTimeout(PATIENCE_MS / 2);
  if (process.env.BERTH_TREE === "1") await serveWorkingTree(context);
  /** @type {string[]} */
  const problems = [];
  await context.exposeFunction("reportViolation", (/** @type {string} */ text) => problems.push(text));
  await context.addInitScript(() => {
    addEventListener("securitypolicyviolation", (event) => {
      Reflect.get(window, "reportViolation")(`${event.violatedDirective} blocked ${event.blockedURI} ${event.sample}`);
    });
  });
  const page = await context.newPage();
  page.on("pageerror", (error) => problems.push(error.stack ?? error.message));
  page.on("dialog", (dialog) => {
    problems.push(`a script opened a dialog: ${dialog.message()}`);
    void dialog.dismiss();
  });
  return { page, problems };
}

/**
 * Replaces the console's files by those of the working tree, and keeps the gateway's headers.
 * @param {BrowserContext} context
 */
async function serveWorkingTree(context) {
  const files = /\/console\/(client\/)?([\w-]+\.\w+)?$/;
  await context.route(files, async (route) => {
    const [, isClient, name = "index.html"] = files.exec(route.request().url()) ?? [];
    const path = join(root, isClient ? "shared/typescript/src" : "gateway/console", name);
    try {
      const { "content-length": _, ...headers } = (await route.fetch()).headers();
      await route.fulfill({ headers, path });
    } catch {
      // The browser asks for the icon at any time, even while a test stops the gateway or closes the page.
      await route.abort().catch(() => {});
    }
  });
}

/**
 * Waits until every shard has its planned owner, and fills in the ids of the nodes.
 * @param {Cluster} cluster
 * @param {string} [token]
 */
async function ready(cluster, token) {
  const all = [cluster.gateway, ...cluster.nodes];
  const read = async (/** @type {string} */ path) =>
    (await fetch(cluster.admin + path, { headers: token ? { authorization: `Bearer ${token}` } : {} })).json();
  const isPlaced = (/** @type {{ owner: string | null, planned: { owner: string } | null }} */ { owner, planned }) =>
    owner && owner === planned?.owner;
  const isReady = async () =>
    (await fetch(`${cluster.admin}/readyz`)).ok && (await read("/v1/cluster/shards")).shards.every(isPlaced);
  const hasEnded = () => all.some((program) => program.hasEnded());
  try {
    await until("the cluster to start", () => hasEnded() || isReady());
    if (hasEnded()) throw new Error("a program has ended");
    /** @type {{ members: { id: string, address: string }[] }} */
    const { members } = await read("/v1/cluster");
    for (const node of cluster.nodes) node.id = members.find(({ address }) => address === node.address)?.id ?? "";
    return cluster;
  } catch (cause) {
    await cluster.stop();
    throw new Error(`the cluster did not start:\n${all.map((program) => program.log()).join("\n")}`, { cause });
  }
}

/**
 * @param {string} name
 * @param {string[]} args
 * @param {Record<string, string | undefined>} [settings]
 * @returns {Program}
 */
function run(name, args, settings = {}) {
  const path = join(programs, name);
  if (!existsSync(path))
    throw new Error(`${path} is missing; run cargo build --workspace --bins --examples, or pass --programs`);
  // Berth refuses variables with its prefix that are not settings.
  const env = {
    ...Object.fromEntries(Object.entries(process.env).filter(([key]) => !key.startsWith("BERTH_"))),
    ...settings,
  };
  let log = "";
  /** @type {ChildProcess} */
  let child;
  const start = () => {
    const started = (child = spawn(path, args, { env, stdio: ["ignore", "pipe", "pipe"] }));
    running.add(started);
    started.on("close", () => running.delete(started));
    for (const output of [started.stdout, started.stderr])
      output.on("data", (text) => (log = (log + text).slice(-LOG_CHARACTERS_MAX)));
  };
  const end = async (/** @type {NodeJS.Signals} */ signal) => {
    if (!running.has(child)) return;
    child.kill(signal);
    await once(child, "close");
  };
  start();
  return { start, end, kill: () => end("SIGKILL"), log: () => log, hasEnded: () => !running.has(child) };
}

/**
 * @param {string} folder
 * @param {string} name
 * @param {string} text
 */
function save(folder, name, text) {
  const path = join(folder, `${name}.toml`);
  if (!existsSync(path)) writeFileSync(path, text);
  return path;
}
