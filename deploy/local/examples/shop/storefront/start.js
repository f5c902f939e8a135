// Starts the shop, fills its catalogue, and serves the storefront. Arguments replace the command that starts the shop, as in
// `npm start -- target/debug/examples/shop`.

import { spawn } from "node:child_process";
import { createInterface } from "node:readline";
import { fileURLToPath } from "node:url";
import { createServer } from "vite";
import { fillCatalogue } from "./catalogue.js";

const here = (/** @type {string} */ path) => fileURLToPath(new URL(path, import.meta.url));
const given = process.argv.slice(2);
const [program, ...words] = given.length > 0 ? given : ["cargo", "run", "--release", "--example", "shop", "--"];

const server = await (await createServer({ root: here("."), clearScreen: false })).listen();
const page = new URL(server.resolvedUrls?.local[0] ?? "").origin;
const origins = [page, page.replace("127.0.0.1", "localhost")].flatMap((origin) => ["--cors-origin", origin]);
const shop = spawn(program, [...words, "--ephemeral", "--config", here("../shop.toml"), ...origins], {
  cwd: here("../../../../.."),
  stdio: ["ignore", "pipe", "inherit"],
});
shop.on("error", (error) => {
  console.error(`Cannot run ${program}: ${error.message}. Install Rust, or name the built shop after "npm start --".`);
  process.exit(1);
});
shop.on("exit", (code) => process.exit(code ?? 1));
process.on("exit", () => shop.kill());
// Ctrl-C reaches the shop too. This waits until that has removed its data.
process.on("SIGINT", () => {});
process.on("SIGTERM", () => shop.kill());

// Its own message, unlike an open port, cannot come from another program.
shop.stdout.pipe(process.stdout);
await new Promise((ready) => {
  createInterface(shop.stdout).on("line", (line) => line.startsWith("Berth is ready") && ready(line));
});
await fillCatalogue("http://127.0.0.1:8080", "http://127.0.0.1:9000");
console.log(`\nThe storefront is at ${page}`);
