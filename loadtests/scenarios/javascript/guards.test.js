// The guards: a command that changes what a module holds fails at its line, with and without esbuild, in tests and in production.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { mkdirSync, mkdtempSync, realpathSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { after, test } from "node:test";
import { programs, startBerth, until } from "./harness.js";

const scratch = mkdtempSync(join(tmpdir(), "berth-guards-"));
after(() => rmSync(scratch, { recursive: true }));

const HELD = `import { cache, kind, reject, t } from "berth"; import data, { bump, shared } from "./lib/data.ts"; import * as kept from "./lib/kept.ts";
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
const BASE = new globalThis.URL("https://a.example/?a=1"), view = new DataView(new ArrayBuffer(1)), LATE = new Error("late");
const notes = new WeakMap([[part, []]]), child = Object.create({ list: [] });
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
  "BASE.pathname = 'b'", "BASE.searchParams.set('a', 2)", "view.setInt8(0, 1)", "LATE.detail = 1", "notes.get(part).push(1)",
  "child.list.push(1)", "child.x = 1", "kept.push(1)",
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
/** The lines of lib/kept.ts, which has no semicolons at their ends. A call beside a line must fail there. */
const KEPT = [
  ["import { cache } from 'berth'"],
  ["export function counter() { let calls = 0; return () => ++calls }; export const next = counter()", "next()"],
  ["export const memoize = (work, seen = new Map()) => (key) => seen.set(key, work(key)).get(key), half = memoize((n) => n / 2)", "half(2)"],
  ["export const last = ((it) => (next) => (it = next))(0)", "last(1)"],
  ["export const lazy = (function () { var table; return () => (table ??= [1]) })()", "lazy()"],
  ["const box = ({ list }) => ({ get all() { return list }, set all(it) { [list] = [it] } }); export const boxed = box({ list: [] })", "boxed.all = []"],
  ["const nest = () => { let deep = 0; return () => () => { for (deep of [1]); } }; export const nested = nest()", "nested()()"],
  ["export const each = []; for (const list of [[]]) each.push(() => list.push(1))", "each[0]()"],
  ["for (let at = 0; at < 1; at++) each.push(() => at--)", "each[1]()"],
  ["try { throw [] } catch (list) { each.push(() => list.push(1)) }", "each[2]()"],
  ["switch (1) { case 1: const list = []; each.push(() => list.push(1)) }", "each[3]()"],
  ["function collect() { return () => arguments[0].push(1) }; export const collected = collect([])", "collected()"],
  ["export const { add } = new (class { list = []; add = () => this.list.push(1) })()", "add()"],
  ["export const { note } = new (class { constructor() { this.note = () => Object.assign(this, { last: 1 }) } })()", "note()"],
  ["export const { mark } = class { static list = []; static mark = () => this.list.push(1) }", "mark()"],
  ["export const push = [].push.bind([])"],
  ["export class Account { #cents = 0; #notes = []; #rate; #known = 1"],
  ["  pay() { return ++this.#cents }", "account.pay()"],
  ["  note() { return this.#notes.push(1) }", "saving.note()"],
  ["  get rate() { return (this.#rate ??= 2) }", "account.rate"],
  ["  static clear(it) { ({ cents: it.#cents } = { cents: 0 }) }", "Account.clear(kept.saving)"],
  ["  get known() { return (this.#known ??= 2) } }"],
  ["export const account = new Account(), saving = new (class extends Account {})(), recent = cache(new Account())"],
  ["export const cached = (() => { const seen = cache(new Map()); return (key) => seen.set(key, 1).get(key) })()"],
  ["export function sum(all) { let total = 0, steps = 0, step; all.forEach((it) => { const n = it"],
  ["  total += n"],
  ["  step = () => { steps++ }"],
  ["  [n].forEach(step) }); return [total, steps] }; export const three = sum([1, 2])"],
];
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
  "((next) => next() + next())(kept.counter())": 3,
  "[kept.memoize((n) => n + 1)(1), kept.cached('a'), kept.sum([3, 4]), kept.three]": [2, 1, [7, 2], [3, 2]],
  "((it) => [it.pay(), it.note(), it.rate, kept.account.known])(new kept.Account())": [1, 1, 2, 1],
  "(kept.recent.pay(), kept.recent.note(), kept.recent.rate)": 2,
  "((url) => ((url.pathname = 'b'), [url.href, BASE.searchParams.get('a')]))(new globalThis.URL(BASE))": ["https://a.example/b?a=1", "1"],
};

const FIRST_LINE = HELD.split("\n").length + 2;
const FAILING = [
  ...CHANGES.map((code, at) => [code, `box.ts:${FIRST_LINE + at}:`]),
  ...Object.entries(INDIRECT).map(([code, line]) => [code, `lib/data.ts:${line}:`]),
  ...KEPT.flatMap(([, call], at) => (call ? [[`kept.${call}`, `lib/kept.ts:${at + 1}:`]] : [])),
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
const FILES = {
  "kinds/box.ts": BOX,
  "kinds/box.test.ts": TESTS,
  "kinds/lib/data.ts": DATA,
  "kinds/lib/kept.ts": KEPT.map(([line]) => line).join("\n"),
};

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
    const isExplained = (report, place) => report.includes(place) && /cannot change what a module holds|its lastIndex/.test(report);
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
  assert.match(project(files, ["esbuild"])("test", "kinds"), /ok {4}box.test.ts: go\nFAIL .*\n.*box.ts:4:.*cannot change what a module holds/);
});

test("check and deploy name a line before any command runs", () => {
  const berth = project({
    // Release 0.7.0 has read this file.
    "kinds/berth.json": '{ "strict": true }',
    "kinds/a.ts": `import { kind, t } from "berth"; const DEFAULTS = { iban: "" };
      kind({ name: "a", state: t.any(), initial: 0, commands: { go: t.any() }, events: {}, evolve: {},
        decide: { go: (_, body: object) => ({ reply: Object.assign(DEFAULTS, body) }) } });`,
  });
  const checked = berth("check", "kinds");
  assert.match(checked, /^kinds\/a.ts:3:54: this changes DEFAULTS, which all entities share/);
  assert.doesNotMatch(checked, /The kinds load/);
  assert.match(berth("deploy", "kinds", "--out", "kinds.json"), /^warning: kinds\/a.ts:3:54: this changes DEFAULTS/m);
});
