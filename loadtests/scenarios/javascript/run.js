// Runs the tests in this folder, and those of the console and the TypeScript client, one file after another. It passes its options
// to harness.js through the environment.

import { spawnSync } from "node:child_process";
import { readdirSync } from "node:fs";
import { basename, resolve } from "node:path";
import { fileURLToPath } from "node:url";
import { parseArgs } from "node:util";

const USAGE = `Usage: node run.js [OPTIONS] [PART OF A FILE'S NAME]...
  --programs DIR  The folder with berth, berth-node, berth-gateway and examples/. Default: target/debug
  --full          Use full sizes, and enforce time limits by the wall clock. Needs an idle machine
  --tree          Serve the console from the working tree, so that a change needs no build
  --socket        Run the TypeScript client's tests on its socket, instead of HTTP
  --name PATTERN  Run only the tests whose names match`;

/**
 * @param {string} message
 * @returns {never}
 */
function refuse(message) {
  console.error(`${message}\n\n${USAGE}`);
  process.exit(2);
}

function parse() {
  try {
    return parseArgs({
      allowPositionals: true,
      options: {
        programs: { type: "string" },
        full: { type: "boolean" },
        tree: { type: "boolean" },
        socket: { type: "boolean" },
        name: { type: "string" },
      },
    });
  } catch (error) {
    return refuse(/** @type {Error} */ (error).message);
  }
}

const { values, positionals } = parse();
const folder = fileURLToPath(new URL(".", import.meta.url));
const all = ["./", "../../../gateway/console/tests/", "../../../shared/typescript/tests/"]
  .flatMap((place) => readdirSync(folder + place).map((name) => place + name))
  .filter((name) => name.endsWith(".test.js"));
for (const part of positionals)
  if (!all.some((name) => basename(name).includes(part))) refuse(`No test file has "${part}" in its name: ${all.join(", ")}`);
const files = all.filter((name) => !positionals.length || positionals.some((part) => basename(name).includes(part)));

const env = {
  ...process.env,
  // npm changes to this folder, but a relative path means the one in which it was called.
  ...(values.programs && { BERTH_PROGRAMS: resolve(process.env.INIT_CWD ?? ".", values.programs) }),
  ...(values.full && { BERTH_FULL: "1" }),
  ...(values.socket && { BERTH_TRANSPORT: "socket" }),
  ...(values.tree && { BERTH_TREE: "1" }),
};
const filter = values.name ? [`--test-name-pattern=${values.name}`] : [];
const options = ["--test", "--test-concurrency=1", "--test-reporter=spec", ...filter];
process.exit(spawnSync(process.execPath, [...options, ...files], { cwd: folder, env, stdio: "inherit" }).status ?? 1);
