// The module "berth/test" for Vitest. It starts the program `berth`, which sends all other code, so the two always match.

import { existsSync, mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { tmpdir } from "node:os";
import { basename, dirname, join } from "node:path";
import { fileURLToPath } from "node:url";
import { MessageChannel, Worker, receiveMessageOnPort } from "node:worker_threads";

/** A thread that passes lines to and from `berth`, because steps are synchronous, and Node.js cannot wait for a pipe. */
const RELAY = `
  const { folder, port, arrivals } = require("node:worker_threads").workerData;
  const child = require("node:child_process").spawn("berth", ["test", "--for-vitest", folder]);
  const deliver = (message) => (port.postMessage(message), Atomics.add(arrivals, 0, 1), Atomics.notify(arrivals, 0));
  let errors = "";
  child.stderr.setEncoding("utf8").on("data", (text) => (errors = (errors + text).slice(-10000)));
  child.stdin.on("error", () => {});
  child.on("error", (error) => deliver({ failure: "cannot start berth, which must be on the PATH: " + error.message }));
  child.on("close", () => deliver({ failure: errors.trim() || "berth has ended" }));
  require("node:readline").createInterface(child.stdout).on("line", (line) => deliver({ line }));
  port.on("message", (line) => child.stdin.write(line + "\\n"));
`;

/** @type {(folder: string) => (line?: string) => string} Returns a function that sends a line, and waits for the next one. */
function connect(folder) {
  const [{ port1, port2: port }, arrivals] = [new MessageChannel(), new Int32Array(new SharedArrayBuffer(4))];
  const workerData = { folder, port, arrivals };
  new Worker(RELAY, { eval: true, execArgv: [], workerData, transferList: [port] }).unref();
  let [taken, failure] = [0, undefined];
  return (line) => {
    if (failure !== undefined) throw new Error(failure);
    // oxlint-disable-next-line unicorn/require-post-message-target-origin -- A port has no origin.
    if (line !== undefined) port1.postMessage(line);
    while (Atomics.load(arrivals, 0) === taken) Atomics.wait(arrivals, 0, taken);
    taken++;
    const { message } = /** @type {any} */ (receiveMessageOnPort(port1));
    if ((failure = message.failure) !== undefined) throw new Error(failure);
    return message.line;
  };
}

/** @type {(testFile: string) => string} The folder of kinds that has the test, or else the one that has this module. */
function folderOf(testFile) {
  for (let folder = dirname(testFile); folder !== dirname(folder); folder = dirname(folder)) {
    if (existsSync(join(folder, ".berth/index.js"))) return folder;
  }
  const own = dirname(fileURLToPath(import.meta.url));
  if (basename(own) === ".berth") return dirname(own);
  throw new Error(`${testFile} has scenarios, so move it into the folder of kinds`);
}

/** @type {(modules: Record<string, string>) => Promise<any>} Evaluates "berth/vitest" without Vitest's transformations. */
async function evaluate(modules) {
  const temporary = mkdtempSync(join(tmpdir(), "berth-vitest-"));
  // Vitest leaves the files of a folder with this name out of its stack traces.
  const folder = join(temporary, "node_modules");
  const fileOf = (/** @type {string} */ name) => `./${name.replace("/", "-")}.mjs`;
  try {
    mkdirSync(folder);
    for (const [name, source] of Object.entries(modules)) {
      const linked = source.replace(/(?<=(?:from |import[ (])")berth(?:\/\w+)?(?=")/g, fileOf);
      writeFileSync(join(folder, fileOf(name)), linked);
    }
    writeFileSync(join(folder, "import.cjs"), `module.exports = import("${fileOf("berth/vitest")}");`);
    return await createRequire(join(folder, "import.cjs"))("./import.cjs").then((module) => module.ready);
  } finally {
    rmSync(temporary, { recursive: true });
  }
}

async function load() {
  const vitest = await import("vitest");
  const folder = folderOf(vitest.expect.getState().testPath ?? "");
  const exchange = connect(folder);
  const { modules, files } = JSON.parse(exchange()).greeting;
  const begin = await evaluate(modules);
  return begin(vitest, exchange, files.map((/** @type {string} */ file) => join(folder, file)));
}

function refuse() {
  throw new Error("scenarios run only under `berth test` and Vitest");
}

export const {
  test = refuse,
  scenario = refuse,
  explore = refuse,
  world = refuse,
  equal = refuse,
  start,
} = process.env.VITEST ? await load() : {};
