// Starts `berth` with the tracker's kinds, and serves the page. An argument names the program, if it is not on the PATH.

import { spawn } from "node:child_process";
import { resolve } from "node:path";
import { createInterface } from "node:readline";
import { fileURLToPath } from "node:url";
import { createServer } from "vite";

const PAGE = "http://127.0.0.1:5173";
const root = fileURLToPath(new URL(".", import.meta.url));
const program = process.argv[2] ? resolve(process.env.INIT_CWD ?? ".", process.argv[2]) : "berth";

await (await createServer({ root, clearScreen: false })).listen();
const options = ["--ephemeral", "--nodes", "1", "--kinds", "kinds", "--config", "tracker.toml"];
const origins = [PAGE, PAGE.replace("127.0.0.1", "localhost")].flatMap((origin) => ["--cors-origin", origin]);
const berth = spawn(program, [...options, ...origins], { cwd: root, stdio: ["ignore", "pipe", "inherit"] });
berth.on("error", (error) => {
  console.error(`Cannot run ${program}: ${error.message}. Install it, or give its path after "npm start --".`);
  process.exit(1);
});
berth.on("exit", (code) => process.exit(code ?? 1));
process.on("exit", () => berth.kill());
// Ctrl-C reaches `berth` too. This waits until that has removed its data.
process.on("SIGINT", () => {});
process.on("SIGTERM", () => berth.kill());

berth.stdout.pipe(process.stdout);
await new Promise((ready) => {
  createInterface(berth.stdout).on("line", (line) => line.startsWith("Berth is ready") && ready(line));
});
console.log(`\nThe tracker is at ${PAGE}`);
