// Projects that have esbuild: what they may import, where their errors point, and that their deployment depends only on them.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { mkdirSync, mkdtempSync, readFileSync, realpathSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { after, test } from "node:test";
import { programs, startCluster, until } from "./harness.js";

const ESBUILD = realpathSync(new URL("node_modules/esbuild", import.meta.url));
const scratch = mkdtempSync(join(tmpdir(), "berth-bundles-"));
after(() => rmSync(scratch, { recursive: true }));

const KIND = `import { kind, reject, t } from "berth";
import { half } from "old"; import { Size, check } from "@/rules ä%41";
import prices from "../prices.json";

export default kind({
  name: "box", state: t.null(), initial: null, events: {}, evolve: {},
  commands: { price: t.object({}), own: t.object({}), package: t.object({}), result: t.object({}) },
  decide: {
    price: () => ({ reply: half(prices[Size.Large]) }),
    own: () => ({ reply: check(null) }),
    package: () => ({ reply: half(-1) }),
    result: () => ({ replay: reject.name }),
  },
});
`;
const TEST = `import { scenario, test } from "berth/test";
import box from "./box";
test("price", () => scenario(box).when("price").thenReply(4));
for (const command of ["own", "package", "result"]) test(command, () => scenario(box).when(command));
test("check", () => scenario(box).when("price").thenReply(5));
`;
const FILES = {
  "package.json": '{ "sideEffects": false }',
  "tsconfig.json": '{ "compilerOptions": { "paths": { "@/*": ["./shared/*"] } } }',
  "prices.json": "[2, 8]",
  "shared/rules ä%41.ts":
    "export enum Size { Small, Large }\nexport function check(value: any) {\n  return value.size;\n}",
  "kinds/box.ts": KIND,
  "kinds/box.test.ts": TEST,
  "kinds/other.test.ts": 'import { it } from "vitest";',
  "kinds/vitest.config.ts": 'import "vitest/config";',
};
// The characters beyond ASCII and the line break come before the user's code in the bundle.
const OLD = "exports.half = (n) => { if (n < 0 || /😀ä/.test(`\n${n}`)) throw new Error('negative'); return n / 2; };";

// A package's source map may name files outside of it.
const MAP = { version: 3, sources: ["../../src/half.ts", "webpack://old/./index.ts"], mappings: "AAAA,QCAA" };
const COMMENT = `\n//# sourceMappingURL=data:application/json;base64,${btoa(JSON.stringify(MAP))}`;

/** Writes a project, whose package is linked from `store`, and returns a function that runs `berth` in it. */
function project(changes = {}, store = "node_modules/.store") {
  const folder = mkdtempSync(join(scratch, "project-"));
  const old = `${store}/node_modules/old`;
  mkdirSync(join(folder, "node_modules"));
  for (const [name, text] of Object.entries({ ...FILES, [`${old}/index.js`]: OLD + COMMENT, ...changes })) {
    mkdirSync(dirname(join(folder, name)), { recursive: true });
    writeFileSync(join(folder, name), text);
  }
  symlinkSync(ESBUILD, join(folder, "node_modules/esbuild"));
  symlinkSync(join(folder, old), join(folder, "node_modules/old"));
  const berth = (...words) => {
    const { stdout, stderr } = spawnSync(join(programs, "berth"), words, { cwd: folder, encoding: "utf8" });
    return stdout + stderr;
  };
  return { folder, berth };
}

test("a bundle runs, and its failures name the user's own lines", () => {
  const output = project().berth("test", "kinds");
  const [passed, ...failures] = output.split("FAIL");
  assert.match(passed, /^ok {4}box.test.ts: price/, output);
  const places = [/shared\/rules ä%41\.ts:3:/, /box\.ts:11:\d+: Error: negative/, /box\.ts:12:\d+: a decision has/];
  for (const [number, place] of [...places, /kinds\/box\.test\.ts:5:/].entries()) assert.match(failures[number], place);
  assert.match(output, /skip {2}other.test.ts: it is for Vitest\n1 passed, 4 failed/);
});

test("a package may put off work, unless something waits for it", () => {
  const output = project({
    "node_modules/later/index.js": "export const later = (work) => Promise.resolve().then(work);",
    "kinds/box.ts": `import { kind, t } from "berth"; import { later } from "later";
      const fail = () => { throw new Error("it has run"); };
      export default kind({ name: "box", state: t.null(), initial: null, events: {}, evolve: {},
        commands: { forget: t.object({}), wait: t.object({}) },
        decide: { forget: () => (later(fail), {}), wait: () => (later(fail).then(fail), {}) } });`,
    "kinds/box.test.ts": `import { scenario, test } from "berth/test"; import box from "./box";
      for (const command of ["forget", "wait"]) test(command, () => scenario(box).when(command));`,
  }).berth("test", "kinds");
  assert.match(output, /^ok {4}box.test.ts: forget\nFAIL {2}box.test.ts: wait\n.*cannot be asynchronous/s);
});

test("mistakes in bundling and loading name the user's own lines", () => {
  const inKind = (right, wrong) => ({ "kinds/box.ts": KIND.replace(right, wrong) });
  const rules = (text) => ({ "shared/rules ä%41.ts": `${FILES["shared/rules ä%41.ts"]}\n${text}` });
  for (const [changes, expected] of [
    [rules("const ä = ;"), /^shared\/rules ä%41\.ts:5:11: Unexpected ";"\n {4}5 \| const ä = ;/],
    [rules("missing();"), /^shared\/rules ä%41\.ts:5:1: ReferenceError: missing is not defined/],
    [rules('import { reject } from "berth"; reject("no");'), /rules ä%41\.ts:5:33: the value of reject is not used/],
    [
      { "kinds/a.ts": 'import "./b.js";', "kinds/b.ts": "", "kinds/b.js": "" },
      /^kinds\/a\.ts:1:8: this import may mean b\.ts or b\.js/,
    ],
    [inKind('"old"', '"absent"'), /^kinds\/box\.ts:2:22: cannot import "absent": no installed package/],
    [inKind("null, events", "half(-1), events"), /^kinds\/box\.ts:6:\d+: Error: negative/],
    [inKind("events: {}", "event: {}"), /^kinds\/box\.ts:5:16: a kind has the unknown member event/],
    [inKind(/reject/g, "rejct"), /^kinds\/box\.ts:1:\d+: .*rejct/],
    [
      { "node_modules/.store/node_modules/old/index.js": 'require("node:fs");' },
      /^kinds\/box\.ts:2:22: old\/index\.js:1: cannot import "node:fs": kinds have no modules of Node\.js/,
    ],
    [
      { "package.json": "{}", "node_modules/failing/index.js": "missing();", ...rules('import "failing";') },
      /failing\/index\.js: ReferenceError: missing is not defined/,
    ],
  ]) {
    assert.match(project(changes).berth("check", "kinds"), expected);
  }
});

test("the same sources give the same deployment everywhere", () => {
  const [one, other] = [project(), project({ "kinds/box.ts": KIND.replaceAll("\n", "\r\n") }, "../elsewhere")];
  one.berth("deploy", "kinds", "--out", "out.json");
  other.berth("deploy", join(other.folder, "kinds"), "--out", "out.json");
  const [first, second] = [one, other].map(({ folder }) => readFileSync(join(folder, "out.json"), "utf8"));
  assert.equal(first, second);
  assert.ok(first.includes("old/index.js") && !first.includes("node_modules"), first);
});

test("a package counts as changed only if its files are", () => {
  const hashOf = (changes) => {
    const { folder, berth } = project({ "node_modules/named/index.js": "export const check = () => 1;", ...changes });
    berth("deploy", "kinds", "--out", "out.json");
    return /\\"named\\":\\"(\w+)/.exec(readFileSync(join(folder, "out.json"), "utf8"))[1];
  };
  const use = 'import { check } from "named"; check(console.log(check));';
  // The second file comes after one that has taken the name `check`.
  assert.equal(hashOf({ "kinds/a.ts": use }), hashOf({ "kinds/z.ts": use }));
  const edited = { "kinds/a.ts": use, "node_modules/named/index.js": "export const check = () => 2;" };
  assert.notEqual(hashOf({ "kinds/a.ts": use }), hashOf(edited));
});

test("a kind changes only with the files and packages that it imports", async (context) => {
  const node = 'scripts = { enabled = true, time_max = "5s" }';
  const { url, admin, nodes, stop } = await startCluster({ nodes: 1, shards: 1, node });
  context.after(stop);
  const lease = `import { kind, t } from "berth"; import { end } from "@/terms";
    export default kind({ name: "lease", state: t.null(), initial: null, events: { signed: t.object({}) },
      commands: { sign: t.object({}) }, decide: { sign: () => ({ events: [{ type: "signed" }] }) },
      evolve: { signed: () => null }, expiresAt: () => end });`;
  const deploy = (changes) => {
    const terms = { "shared/terms.ts": 'export { end } from "ends";', "node_modules/ends/index.js": "exports.end = 4e12;" };
    return project({ "kinds/lease.ts": lease, ...terms, ...changes }).berth("deploy", "kinds", "--url", admin);
  };
  const renewals = async () => {
    const page = await (await fetch(`${nodes[0].admin}/metrics`)).text();
    return Number(/^berth_node_job_steps_total.*renew-timers.* (\S+)$/m.exec(page)[1]);
  };
  await until("the deployment", () => /Deployment 1/.test(deploy({})));
  const request = { method: "POST", headers: { "content-type": "application/json" }, body: "{}" };
  await until("an entity", async () => (await fetch(`${url}/v1/entities/lease/a/sign`, request)).ok);

  // The first deployment makes one step, and commits its mark with another.
  await until("the first pass", async () => (await renewals()) === 2);
  assert.match(deploy({ "prices.json": "[2, 10]" }), /Deployment 2/);
  assert.match(deploy({ "node_modules/ends/index.js": "exports.end = 3e12;" }), /--accept lease\/expiry/);
  assert.equal(await renewals(), 2);
});

test("the local module builds the same data in both systems of modules", async () => {
  const { folder, berth } = project();
  berth("init", "new");
  const path = join(folder, "new/kinds/.berth/index");
  for (const { kind, reject, t } of [await import(`${path}.js`), createRequire(import.meta.url)(`${path}.cjs`)]) {
    const { state, decide } = kind({ state: t.array(t.string()), decide: { go: () => reject("no") } });
    assert.deepEqual([state, decide.go().rejected], [{ type: "array", items: { type: "string" } }, "no"]);
  }
});
