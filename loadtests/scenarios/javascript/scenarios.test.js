// Scenarios under Vitest: the verdicts of `berth test`, coverage, and a breakpoint in a kind. It installs real packages.

import assert from "node:assert/strict";
import { execFileSync, spawnSync } from "node:child_process";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { delimiter, join } from "node:path";
import { after, before, test } from "node:test";
import { programs } from "./harness.js";

const PACKAGES = ["vitest@5.1.2", "@vitest/coverage-v8@5.1.2", "zod@4.7.4"];
const FILES = {
  "shop.ts": `import { cron, kind, reject, t } from "berth";
import * as z from "zod";
export default kind({
  name: "shop", state: z.object({ orders: z.int().max(1000) }), initial: { orders: 0 }, events: { ordered: t.object({}) },
  commands: { order: z.object({ items: z.array(z.string().trim()).default([]) }), look: t.object({}), crash: t.object({}), close: t.object({}) },
  decide: {
    order(_, { items }, { id, run, read }) {
      const left = items.map((item) => run({ kind: "shop.shelf", id: id + "/" + item, command: "take", body: {} }));
      return { events: [{ type: "ordered" }], reply: [left, items.map((item) => read("shop.shelf", id + "/" + item))] };
    },
    look: (_, __, { now }) => ({ reply: [Date.now() - now, cron("CRON_TZ=Asia/Kathmandu 45 14 * * *").next(now) - now, Math.random(), new Date(0).getHours()] }),
    crash: (state) => ({ reply: state.missing.member }),
    close() {
      return reject("never-tested");
    },
  },
  evolve: { ordered: ({ orders }) => ({ orders: orders + 1 }) },
});`,
  // No test imports it.
  "shelf.ts": `import { kind, reject, t } from "berth";
kind({
  name: "shop.shelf", state: t.integer(), initial: 1, commands: { take: t.object({}) }, events: { taken: t.object({}) },
  decide: { take(left) {
    debugger;
    return left === 0 ? reject("sold-out") : { events: [{ type: "taken" }], reply: left - 1 };
  } },
  evolve: { taken: (left) => left - 1 },
});`,
  "desk.ts": `import { kind, reject, t } from "berth";
const seat = t.object({ row: t.integer() });
kind({
  name: "desk.seat", state: seat, initial: { row: 0 }, commands: { take: seat }, events: { taken: seat },
  indexes: [{ name: "row", on: ["@parent", "row"] }],
  decide: { take: (_, data, { parent, query }) =>
    query("desk.seat", "row", { where: { "@parent": parent, ...data } }).length ? reject("taken") : { events: [{ type: "taken", data }] } },
  evolve: { taken: (_, data) => data },
});
export default kind({
  name: "desk", state: t.null(), initial: null, commands: { seat: t.object({ rows: t.array(t.integer()) }) }, events: { seated: t.object({}) },
  decide: { seat: (_, { rows }, { root, tryRun }) => ({
    events: [{ type: "seated" }],
    reply: rows.flatMap((row, place) => tryRun({ kind: "desk.seat", id: root + "/" + place, command: "take", body: { row } }).rejected ?? []),
  }) },
  evolve: { seated: () => null },
});`,
  "desk.test.ts": `import { scenario, test } from "berth/test";
import desk from "./desk.ts";
const rows = (length) => ({ rows: Array.from({ length }, (_, row) => row) });
test("passes: queries and tried runs", () => void scenario(desk).when("seat", { rows: [1, 2, 1] }).thenReply(["taken"]).thenRelative("desk.seat/test/2", null));
test("passes: too many entities", () => void scenario(desk).when("seat", rows(256)).thenRejected("too-large"));`,
  "clock.ts": `import { kind, t } from "berth";
const visit = t.object({ day: t.string() });
export default kind({
  name: "clock", state: t.integer(), initial: 0, commands: { set: t.object({}), visit }, events: { set: t.object({}), visit },
  decide: { set: () => ({ events: [{ type: "set" }] }), visit: (_, data) => ({ events: [{ type: "visit", data }] }) },
  evolve: { set: () => Date.now(), visit: (count, { day }) => count + Number(new Date().toISOString().startsWith(day)) },
});`,
  "team.ts": `import { kind, t } from "berth";
const [empty, member] = [{ members: [] }, t.object({ weight: t.number() })];
export default kind({
  name: "team", state: t.object({ members: t.array(member) }), initial: empty, commands: { open: member, join: member }, events: { open: member, join: member },
  decide: { open: (_, data) => ({ events: [{ type: "open", data }] }), join: (_, data) => ({ events: [{ type: "join", data }] }) },
  evolve: { open(_, data) { const team = { ...empty }; team.members.push(data); return team; }, join: (team, data) => void team.members.push(data) },
});`,
  "host.ts": `import { decimal, kind, reject, t } from "berth";
import * as z from "zod";
const [none, dates] = [t.object({}), new Intl.DateTimeFormat()];
const block = z.object({ prices: z.record(z.string(), z.int()) }).default({ prices: {} });
export default kind({
  name: "host", state: t.null(), initial: null, events: { logged: none },
  commands: { pay: t.object({ at: t.time(), fee: t.decimal(2) }), waver: none, log: none, format: none, price: z.object({ currency: z.string(), block }) },
  decide: {
    pay: (_, { fee }) => ({ reply: decimal.add(fee, "0.20") }),
    waver: () => (reject("unused"), {}),
    log: () => ({ events: [{ type: "logged" }] }),
    format: (_, __, { now }) => ({
      reply: [["Z", "Ö"].sort((a, b) => a.localeCompare(b)), (1234.5).toLocaleString(), dates.format() === dates.format(now), dates.format(0)],
    }),
    price: (_, { currency, block }) => ((block.prices[currency] = 1), { reply: block.prices }),
  },
  evolve: { logged: () => (console.log("evolving"), null) },
});`,
  "host.test.ts": `import { scenario, test } from "berth/test";
import host from "./host.ts";
test("passes: a warning and a line of the log", () => void scenario(host).when("waver").thenAccepted().when("log").thenAccepted());
test("passes: the defaults of formats", () => void scenario(host).when("format").thenReply([["Ö", "Z"], "1,234.5", true, "1/1/1970"]));
test("passes: times and money", () => void scenario(host).when("pay", { at: "2040-06-01T09:00:00Z", fee: "0.10" }).thenReply("0.30").when("pay", { at: "May", fee: "1" }).thenInvalid("/at"));
test("passes: a changed default", () => void scenario(host).when("price", { currency: "EUR" }).when("price", { currency: "USD" }).thenReply({ USD: 1 }));`,
  "shop.test.ts": `import { explore, scenario, test } from "berth/test";
import team from "./team.ts";
import clock from "./clock.ts";
import shop from "./shop.ts";
const ordered = () => scenario(shop).when("order", { items: [" tea "] });
test("fails: the clock in evolve", () => void scenario(clock).when("set"));
test("fails: a comparison with today", () => void scenario(clock).when("visit", { day: "2026-01-01" }));
test("passes: a huge number", () => void scenario(team).when("join", { weight: 1e300 }).thenState({ members: [{ weight: 1e300 }] }));
test("fails: a changed initial state", () => void scenario(team).when("open", { weight: 1 }));
test("passes: relatives", () => void ordered().thenReply([[0], [0]]).thenRelative("shop.shelf/test/tea", 0));
test("passes: a relative's rejection", () => void ordered().when("order", { items: ["cup", "tea"] }).thenRejected("sold-out").thenState({ orders: 1 }));
test("passes: an invalid body", () => void scenario(shop).when("order", { items: [1] }).thenInvalid("/items/0"));
test("passes: a random test", () => explore(shop).without("crash").without("close").invariant("counts", (it) => it.orders >= 0).sequences(2).steps(20).run());
test("fails: a random test", () => explore(shop).without("crash").without("close").invariant("stays", (it) => it.orders < 2).example("order", {}).run());
test("fails: an unchecked rejection", () => void ordered().when("order", { items: ["tea"] }));
test("fails: an exception", () => void scenario(shop).when("crash"));
test("fails: time and chance are shown", () => void scenario(shop).when("look").thenReply(null));`,
  "debugger.spec.ts": `import { Session } from "node:inspector";
import { scenario } from "berth/test";
import { expect, it } from "vitest";
import shop from "./shop.ts";
it("stops in a relative, above the decision that runs it", () => {
  const [session, stops] = [new Session(), []];
  session.connect();
  session.on("Debugger.paused", ({ params }) => stops.push(params.callFrames.map((frame) => frame.functionName)));
  session.post("Debugger.enable");
  expect(scenario(shop).when("order", { items: ["tea"] }).state).toEqual({ orders: 1 });
  session.disconnect();
  expect(stops.map((names) => names.filter((name) => name === "take" || name === "order"))).toEqual([["take", "order"]]);
  expect(Date.now()).toBeGreaterThan(1e12);
});`,
};

const project = mkdtempSync(join(tmpdir(), "berth-scenarios-"));
const foreign = { TZ: "Asia/Tokyo", LC_ALL: "sv_SE.UTF-8" };
const env = { ...process.env, ...foreign, PATH: programs + delimiter + process.env.PATH, NO_COLOR: "1" };
const run = (program, ...words) => spawnSync(program, words, { cwd: project, env, encoding: "utf8" });
const read = (file) => JSON.parse(readFileSync(join(project, file), "utf8"));
const vitest = (...words) => run("npx", "--no", "--", "vitest", "run", ...words);

before(() => {
  run("berth", "init", ".");
  for (const [name, text] of Object.entries(FILES)) writeFileSync(join(project, "kinds", name), text);
  execFileSync("npm", ["install", "--ignore-scripts", "--no-audit", "--save-dev", ...PACKAGES], { cwd: project });
});
after(() => rmSync(project, { recursive: true }));

test("the same files get the verdicts of berth test, and have coverage", () => {
  const coverage = ["--coverage.enabled", "--coverage.reporter=json", "--coverage.reportOnFailure"];
  const { stdout, stderr } = vitest(".test.ts", "--reporter=json", "--outputFile=report.json", ...coverage);
  const results = read("report.json").testResults.flatMap((file) => file.assertionResults);
  const own = run("berth", "test", "kinds").stdout;
  assert.equal(results.length, 20, stdout + stderr + JSON.stringify(read("report.json")));
  for (const { title, status, failureMessages } of results) {
    const mustFail = title.startsWith("fails");
    assert.equal(status, mustFail ? "failed" : "passed", `${title}: ${failureMessages}`);
    assert.match(own, new RegExp(`^${mustFail ? "FAIL" : "ok"} .*: ${title}$`, "m"));
  }
  const failure = (title) => results.find((result) => result.title.includes(title)).failureMessages[0];
  assert.match(failure("an exception"), /shop\.ts:12:\d+: .*TypeError/);
  assert.match(failure("a changed initial"), /structuredClone/);
  assert.match(failure("the clock"), /the result depends on the clock/);
  assert.match(failure("with today"), /the result depends on the clock/);
  assert.ok(own.includes(/actual: \[0,32400000,0\.\d+,0\]/.exec(failure("time and chance"))[0]), own);

  const { statementMap, s: counts } = Object.values(read("coverage/coverage-final.json")).find(({ path }) =>
    path.endsWith("kinds/shop.ts"),
  );
  const missed = Object.keys(counts).filter((statement) => counts[statement] === 0);
  assert.deepEqual(
    missed.map((statement) => statementMap[statement].start.line),
    [14],
  );
});

test("a debugger stops in a kind", () => {
  const { status, stdout, stderr } = vitest("debugger.spec");
  assert.equal(status, 0, stdout + stderr);
});

test("a mistake in the kinds fails the file with its place", () => {
  writeFileSync(join(project, "kinds/broken.ts"), 'import { kind } from "berth";\nkind({ name: "broken" });');
  const { status, stderr } = vitest("seat.test");
  assert.equal(status, 1);
  assert.match(stderr, /broken\.ts:2:1.*needs the member state/s);
});
