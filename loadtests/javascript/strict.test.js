// Strict projects: a command that changes what a module holds fails at its line, with and without esbuild, in tests and in production.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { mkdirSync, mkdtempSync, realpathSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { after, test } from "node:test";
import { programs, startBerth, until } from "./harness.js";

const scratch = mkdtempSync(join(tmpdir(), "berth-strict-"));
after(() => rmSync(scratch, { recursive: true }));

const HELD = `import { cache, kind, reject, t } from "berth"; import data, { bump, shared } from "./lib/data.ts";
const DEFAULTS = { iban: "", fees: { cents: [3, 1] } }, { part } = { part: [0] }, größe = {}, URL = {};
const prices = new Map([["tea", { cents: 1 }]]), tags = new Set([["a"]]), weak = new WeakMap(), frozen = Object.freeze(new Map());
const epoch = new Date(0), bytes = new Uint8Array(2), ids = (function* () { for (let id = 0; ; ) yield id++; })();
const WORD = /\\w+/g, HERE = /a/y, PLAIN = /a/, NO = reject("no");
let count = 0, table: number[] | undefined; var legacy = 0;
for (const step of [1, 2]) count += step;
[1].forEach((step) => (count += step));
class Tally { static total = 0; static seen: number[] = []; sum = 0; constructor() { this.add = this.add.bind(this); } add() { return ++this.sum; } }
class Bare { static list: number[] = []; }
const tally = new Tally(), initial = { list: [] as number[] }; function helper() {}
(globalThis as any).config = { mode: "a" };
const rates = cache(new Map()), memo = cache({ table: null as number[] | null });
const early = cache(new Map([["a", { list: [] }]])), slots = cache([[0]]), marks = cache(new Set()), byKey = cache(new WeakMap());
`;
/** Commands that must fail, each with the changing statement. */
const CHANGES = [
  "Object.assign(DEFAULTS, { iban: 'x' })", "DEFAULTS.fees.cents[0] = 9", "DEFAULTS.fees.cents.push(9)", "DEFAULTS.fees.cents.sort()",
  "DEFAULTS.fees.cents.length = 0", "DEFAULTS.added = 1", "delete DEFAULTS.iban", "({ ...DEFAULTS }).fees.more = 1", "part.pop()",
  "größe.x = 1", "URL.x = 1", "shared.list.push(1)", "data.list.push(1)", "initial.list.push(1)", "NO.detail = 'x'",
  "prices.set('a', 1)", "prices.delete('tea')", "prices.clear()", "prices.get('tea').cents = 2", "tags.add(1)", "[...tags][0].push(1)",
  "weak.set({}, 1)", "frozen.set(1, 1)", "epoch.setUTCFullYear(2000)", "bytes.fill(1)", "ids.next()",
  "WORD.test('a b')", "WORD.exec('a b')", "WORD.lastIndex = 1", "'a'.replace(HERE, '')",
  "count++", "count = 1", "(count as number) += 1", "[count] = [1]", "({ count } = { count: 1 })", "({ a: count = 2 } = {})",
  "for (count of [1]);", "table ??= [1]", "legacy--", "Tally.total++", "Tally.seen.push(1)", "Bare.list.push(1)", "tally.sum = 1",
  "Tally.prototype.more = 1", "helper.last = 1", "globalThis.last = 1", "(globalThis as any)['last']++", "globalThis.config.mode = 'b'", "globalThis.config = {}",
  "rates.set('a', { full: 1 }).get('a').full = 2", "rates.set('b', { deep: new Map() }).get('b').deep.set(1, 1)", "(memo.other = [1]).push(2)",
  "early.get('a').list.push(1)", "slots[0].push(1)", "slots[slots.push({}) - 1].x = 1", "[...marks.add([])][0].push(1)",
  "byKey.set(part, {}).get(part).x = 1",
];
/** Commands that must fail in a function on this line of lib/data.ts. */
const INDIRECT = { "bump.closure()": 3, "bump.list()": 4, "bump.block()": 5, "bump.Secret.next()": 6, "bump.Secret.note()": 7 };
const DATA = `export const shared = { list: [] };
export const bump: any = {};
bump.closure = (() => { let calls = 0; return () => ++calls; })();
bump.list = (function () { const all: number[] = []; return () => all.push(1); })();
{ let calls = 0; bump.block = () => (calls += 1); }
bump.Secret = class { static #calls = 0; static #notes: number[] = []; static next() { return ++this.#calls; }
  static note() { return this.#notes.push(1); } };
export default { list: [] };
`;
/** Commands that must pass, each with its reply. */
const HARMLESS = {
  count: 4,
  "[0].map((count) => { let table = 1; table += ++count; return table; })": [2],
  "Object.assign({}, DEFAULTS, { iban: 'x' }).iban": "x",
  "structuredClone(DEFAULTS).fees.cents.sort()": [1, 3],
  "[prices.get('tea').cents, new Map(prices).set('a', 1).size, structuredClone(tags).add(1).size]": [1, 2, 2],
  "new Date(epoch).setUTCSeconds(1)": 1000,
  "['a b'.replace(WORD, 'x'), 'a b'.match(WORD), [...'a b'.matchAll(WORD)].length, '-a'.search(WORD)]": ["x x", ["a", "b"], 2, 1],
  "['a b'.replaceAll(WORD, 'x'), 'a-b'.split(WORD), (PLAIN.lastIndex = 0), PLAIN.test('a')]": ["x x", ["", "-", ""], 0, true],
  "new Tally().add()": 1,
  "[rates.set('eur', 2).get('eur'), (memo.table ??= [7])[0]]": [2, 7],
  "[rates.set('c', cache(new Map())).get('c').set(1, 1).size, rates.delete('c'), (memo.last = [1]), delete memo.last]": [1, true, [1], true],
  "((key) => (byKey.set(key, 1), key.push(2), key))([1])": [1, 2],
};

const FIRST_LINE = HELD.split("\n").length + 2;
const FAILING = [
  ...CHANGES.map((code, at) => [code, `box.ts:${FIRST_LINE + at}:`]),
  ...Object.entries(INDIRECT).map(([code, line]) => [code, `lib/data.ts:${line}:`]),
];
const BODIES = [...FAILING.map(([code]) => `{ ${code}; return {}; }`), ...Object.keys(HARMLESS).map((code) => `({ reply: ${code} })`)];
const BOX = `${HELD}export default kind({ name: "box", state: t.any(), initial, events: {}, evolve: {},
  commands: { ${BODIES.map((_, at) => `c${at}: t.object({})`).join(", ")} }, decide: {
${BODIES.map((body, at) => `    c${at}: () => ${body},`).join("\n")}
} });
`;
const REPLIES = [...FAILING.map(() => null), ...Object.values(HARMLESS)];
const TESTS = `import { scenario, test } from "berth/test"; import box from "./box.ts";
${JSON.stringify(REPLIES)}.forEach((reply, at) => test("c" + at, () => void scenario(box).when("c" + at).thenReply(reply)));`;
const FILES = { "kinds/berth.json": '{ "strict": true }', "kinds/box.ts": BOX, "kinds/lib/data.ts": DATA, "kinds/box.test.ts": TESTS };

/** Writes a project with these installed packages, and returns a function that runs `berth` in it. */
function project(files, packages = []) {
  const folder = mkdtempSync(join(scratch, "project-"));
  mkdirSync(join(folder, "node_modules"));
  for (const [name, text] of Object.entries(files)) {
    mkdirSync(dirname(join(folder, name)), { recursive: true });
    writeFileSync(join(folder, name), text);
  }
  for (const name of packages) symlinkSync(realpathSync(new URL(`node_modules/${name}`, import.meta.url)), join(folder, "node_modules", name));
  return (...words) => {
    const { stdout, stderr } = spawnSync(join(programs, "berth"), words, { cwd: folder, encoding: "utf8" });
    return stdout + stderr;
  };
}

for (const [how, packages] of [["without esbuild", []], ["in a bundle", ["esbuild"]]]) {
  test(`every change fails at its line ${how}`, () => {
    const output = project(FILES, packages)("test", "kinds");
    const reportOf = (at) => new RegExp(`FAIL {2}box.test.ts: c${at}\\n(.*)`).exec(output)?.[1] ?? "it has passed";
    const isExplained = (report, place) => report.includes(place) && /in a strict project|its lastIndex/.test(report);
    const reports = FAILING.map(([code, place], at) => isExplained(reportOf(at), place) || `${code}: ${reportOf(at)}`);
    assert.deepEqual(reports.filter((report) => report !== true), [], output.slice(0, 500));
    assert.ok(output.includes(`${Object.keys(HARMLESS).length} passed, ${FAILING.length} failed`), output.slice(-3000));
  });
}

test("production fails the same commands, and logs the line", async (context) => {
  const cluster = await startBerth({ args: ["--scripts"] });
  context.after(() => cluster.stop());
  assert.match(project(FILES)("deploy", "kinds", "--url", cluster.admin), /Deployment 1 serves box/);

  for (const [at, reply] of REPLIES.entries()) {
    const response = await fetch(`${cluster.url}/v1/entities/box/b${at}/c${at}`, { method: "POST" });
    assert.deepEqual([response.status, (await response.json()).reply ?? null], [at < FAILING.length ? 500 : 200, reply], BODIES[at]);
    if (at === 0) await until("its line to be logged", () => cluster.gateway.log().includes(FAILING[0][1]));
  }

  const seat = { "kinds/box.js": 'import { kind, t } from "berth"; kind({ name: "box", state: t.any(), initial: {}, commands: {}, events: {}, decide: {}, evolve: {} });' };
  assert.match(project(seat)("deploy", "kinds", "--dry-run", "--url", cluster.admin), /the project is no longer strict/);
});

test("packages keep their own caches", () => {
  const files = {
    ...FILES,
    "node_modules/modern/index.js": "let calls = 0; const seen = new Map(); export class Lazy { get() { return (this.value ??= seen.set(++calls, 1) && 2); } }",
    "node_modules/old/index.js": "const state = (exports.state = { calls: 0 }); exports.one = () => (globalThis.running = ++state.calls, 1);",
    "kinds/box.ts": `import { kind, t } from "berth"; import { Lazy } from "modern"; import old from "old"; import table from "./table.json";
      const lazy = new Lazy(), seen = [0]; let calls = 0;
      export default kind({ name: "box", state: t.null(), initial: null, events: {}, evolve: {}, commands: { go: t.object({}), add: t.object({}) },
        decide: { go: () => ({ reply: lazy.get() + old.one() + calls + seen[0] }), add: () => ({ reply: table.push(1) }) } });`,
    "kinds/table.json": "[1]",
    "kinds/box.test.ts": `import { scenario, test } from "berth/test"; import box from "./box.ts";
      test("go", () => void scenario(box).when("go").thenReply(3)); test("add", () => void scenario(box).when("add"));`,
  };
  assert.match(project(files, ["esbuild"])("test", "kinds"), /ok {4}box.test.ts: go\nFAIL .*\n.*box.ts:4:.*in a strict project/);
});

test("the setting is checked and advised", () => {
  const check = (settings) => project({ ...FILES, "kinds/berth.json": settings })("check", "kinds");
  assert.match(check('{\n  "strcit": true }'), /kinds\/berth.json:2:\d+: unknown field `strcit`, expected `strict`/);
  assert.match(check('{ "strict": "true" }'), /berth.json:1:\d+: invalid type: string "true", expected a boolean/);
  assert.match(check("strict"), /berth.json:1:1: .*the file should be like \{ "strict": true \}/);
  assert.match(check('{ "strict": false }'), /box.ts:1:\d+: .*'cache'.*only strict projects have it/);

  const berth = project({});
  berth("init", ".");
  assert.doesNotMatch(berth("check", "kinds"), /not strict/);
  const released = { "kinds/a.js": 'import { kind, t } from "berth"; kind({ name: "a", state: t.any(), initial: 0, commands: {}, events: {}, decide: {}, evolve: {} });' };
  assert.match(project(released)("check", "kinds"), /not strict.* write \{ "strict": true \} into kinds\/berth.json/);
  assert.doesNotMatch(project({ ...released, "kinds/berth.json": '{ "strict": false }' })("check", "kinds"), /not strict/);
});
