// What `tsc` says about kinds, in a project whose types `berth check` has written. deploy/local/tests/types has the programs.

import assert from "node:assert/strict";
import { execFileSync, spawnSync } from "node:child_process";
import { cpSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { programs, root } from "./harness.js";

const TSC = fileURLToPath(new URL("node_modules/.bin/tsc", import.meta.url));
const TYPES = join(root, "deploy/local/tests/types");

test("tsc accepts correct kinds, and catches ordinary mistakes", (context) => {
  const project = mkdtempSync(join(tmpdir(), "berth-types-"));
  context.after(() => rmSync(project, { recursive: true }));
  const kinds = join(project, "kinds");
  execFileSync(join(programs, "berth"), ["init", project]);
  for (const folder of ["project", "../../examples/shop/typescript"])
    cpSync(join(TYPES, folder), kinds, { recursive: true, filter: (path) => !path.endsWith("tsconfig.json") });
  execFileSync(join(programs, "berth"), ["check", kinds]);
  cpSync(join(TYPES, "correct.ts"), join(kinds, "correct.ts"));

  const mistakes = JSON.parse(readFileSync(join(TYPES, "ordinary.json"), "utf8"));
  mkdirSync(join(kinds, "wrong"));
  for (const [number, { mistake, file, right, wrong }] of mistakes.entries()) {
    const source = readFileSync(join(kinds, file), "utf8");
    assert.equal(source.split(right).length, 2, mistake);
    writeFileSync(join(kinds, `wrong/${number}.ts`), source.replace(right, wrong));
  }
  const errors = spawnSync(TSC, ["--project", "."], { cwd: kinds, encoding: "utf8" }).stdout.split(/^(?=\S)/m);
  const errorOf = (number) => errors.filter((error) => error.startsWith(`wrong/${number}.ts(`)).join("");
  assert.deepEqual(
    errors.filter((error) => !error.startsWith("wrong/")),
    [],
  );
  assert.deepEqual(
    mistakes.filter((_, number) => errorOf(number) === "").map(({ mistake }) => mistake),
    [],
  );
  for (const [number, { mistake }] of mistakes.entries()) {
    if (mistake.startsWith("an event is misspelt"))
      assert.match(errorOf(number), /^.*\n.* is not assignable to type '"there is no event \w+"'\.\n$/);
  }
});

test("listed reasons outlast a relative that lists none", (context) => {
  const kinds = mkdtempSync(join(tmpdir(), "berth-reasons-"));
  context.after(() => rmSync(kinds, { recursive: true }));
  const source = `import { kind, t } from "berth";
    const common = { state: t.null(), initial: null, commands: { go: t.object({}) }, events: {}, decide: { go: () => ({}) }, evolve: {} };
    kind({ ...common, name: "hall", rejections: ["sold-out"] });
    kind({ ...common, name: "hall.seat" });`;
  writeFileSync(join(kinds, "hall.ts"), source);

  const expected = { python: /SOLD_OUT/, go: /HallSeatRejectionSoldOut/, typescript: /"sold-out" \| \(string & {}\);/ };
  for (const [language, pattern] of Object.entries(expected)) {
    const words = ["types", "--kinds", kinds, "--language", language];
    assert.match(execFileSync(join(programs, "berth"), words, { encoding: "utf8" }), pattern);
  }
});
