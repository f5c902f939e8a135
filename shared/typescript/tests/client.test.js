// The TypeScript client in Node.js against a real cluster: its calls, lost answers, and the packed package with generated types.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdtemp, readFile, rm, symlink, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { connect } from "../src/index.js";
import { onSocket, seeded, serve, serveNetwork, serveProxy } from "./client-servers.js";
import { programs, startBerth, until } from "../../../loadtests/scenarios/javascript/harness.js";

const PACKAGE = fileURLToPath(new URL("..", import.meta.url));
const TSC = fileURLToPath(new URL("../../../loadtests/scenarios/javascript/node_modules/.bin/tsc", import.meta.url));
let cluster, berth;

before(async () => {
  cluster = await startBerth({ nodes: 1, shards: 2 });
  berth = connect({ url: cluster.url, socket: onSocket });
});

after(async () => {
  berth?.close();
  await cluster?.stop();
});

async function run(cwd, program, ...words) {
  return (await promisify(execFile)(program, words, { cwd }).catch((error) => assert.fail(error.message + error.stdout))).stdout;
}

test("commands, conditions to wait for, and generated ids", async () => {
  for (const id of ["payer", "payee"]) await berth.account(id).open();
  await berth.account("payer").deposit({ amountCents: 7123 });
  const options = { prefix: "t-", idempotencyKey: "pay", until: [["phase", "in", ["completed", "refused"]]] };
  const pay = () => berth.createEntity("transfer", "start", { from: "payer", to: "payee", amountCents: 7123 }, options);
  const paid = await pay();
  assert.deepEqual([paid.id.slice(0, 2), paid.state.phase, paid.pending, (await pay()).id], ["t-", "completed", undefined, paid.id]);
  const rich = await berth.query("account", { where: [["balanceCents", "in", [7123, 7124]]] });
  assert.deepEqual(rich.entities.map(({ id }) => id), ["payee"]);

  const [counter, soon] = [berth.counter("waited"), { until: [["value", "ge", 2]], attemptMs: 1000 }];
  assert.equal(await counter.get(soon), null);
  assert.deepEqual([(await counter.add({ by: 1 }, soon)).pending, (await counter.get(soon)).pending], [true, true]);
  await assert.rejects(berth.account("payee").delete({ force: "please" }), /force/);
  await berth.account("payee").delete({ force: true });
});

test("commands, conditions, past states and deletion", async () => {
  const account = berth.account("a/b?c#d %é+<i>");
  assert.deepEqual([await account.get(), await account.history()], [null, { events: [], next: null }]);
  await account.open({}, { ifExists: false });
  const key = { idempotencyKey: 'order "17" \\' };
  assert.equal((await account.deposit({ amountCents: 5 }, key)).replayed, false);
  const again = await account.deposit({ amountCents: 5 }, key);
  assert.deepEqual([again.replayed, again.version, again.reply], [true, 2, { balanceCents: 5 }]);
  assert.equal((await account.withdraw({ amountCents: 6 })).rejected, "insufficient-funds");
  await assert.rejects(account.close({}, { ifVersion: 1 }), ({ problem }) => problem.currentVersion === 2);
  assert.deepEqual(await account.get({ version: 1 }), { kind: "account", id: account.id, version: 1, state: { balanceCents: 0, open: true } });
  assert.deepEqual((await account.history({ after: 1 })).events.map(({ type }) => type), ["deposited"]);

  const counter = berth.counter("large");
  assert.equal((await counter.add({ by: 2n ** 62n + 1n })).reply, 2n ** 62n + 1n);
  await assert.rejects(counter.reset({ by: 1 }), /unknown field; remove it or correct its name/);
  assert.equal((await counter.delete({ erase: true })).version, 2);
  assert.equal(await counter.get(), null);
  for (const url of [`${cluster.url}/v1`, cluster.admin]) await assert.rejects(connect({ url }).counter("large").get(), { status: 404 });
});

test("a watch shows each own command when it returns", async () => {
  const [counter, seen] = [berth.counter("own"), []];
  const stop = counter.watch(({ version }) => seen.push(version));
  for (let round = 0; round < 100; round += 1) {
    const { version } = await (round % 10 === 9 ? counter.delete() : counter.add({ by: 1 }));
    assert.equal(seen.at(-1), version);
  }
  await connect({ url: cluster.url }).counter("own").add({ by: 1 });
  await until("another client's command", () => seen.at(-1) === 101);
  stop();
  assert.deepEqual(seen.filter(Boolean), Array.from({ length: 101 }, (_, index) => index + 1));
  assert.ok(seen.lastIndexOf(0) <= 0);
});

test("listings, queries and totals", async () => {
  const [pages, totals] = [[], []];
  const where = [["status", "eq", "open"], ["totalCents", "gt", 100]];
  const stops = [
    berth.watchQuery("cart", { where }, ({ entities }) => pages.push(entities.map(({ id }) => id).join())),
    berth.watchTotals("cart", { where, sum: ["totalCents"] }, ({ groups }) => totals.push(groups[0].sum.totalCents)),
  ];
  for (const quantity of [1, 2, 3]) await berth.cart(`c${quantity}`).addItem({ sku: "tea", quantity, unitPriceCents: 100 });
  const listed = [];
  for await (const { id, state } of berth.queryAll("cart", { prefix: "c", limit: 2, states: true })) listed.push([id, state.totalCents]);
  assert.deepEqual(listed, [["c1", 100], ["c2", 200], ["c3", 300]]);
  const recent = await berth.query("cart", { where: [where[0], ["@updated", "gt", new Date(0)]], order: "-@updated", limit: 1 });
  assert.deepEqual(recent.entities.map(({ id }) => id), ["c3"]);
  assert.deepEqual((await berth.totals("cart", { group: ["status"] })).groups, [{ key: { status: "open" }, count: 3 }]);
  await until("the live results", () => pages.at(-1) === "c2,c3" && totals.at(-1) === 500);
  stops.forEach((stop) => stop());
  const refusal = await new Promise((onError) => berth.watchQuery("counter", { order: "value" }, assert.fail, { onError }));
  assert.equal(refusal.code, "no-index");
});

test("states, histories and the feed are followed through broken connections", async (context) => {
  const proxy = await serveNetwork(cluster.url);
  const follower = connect({ url: proxy.url, socket: onSocket });
  context.after(() => [follower.close(), proxy.stop()]);
  const [history, feed, statuses] = [[], [], []];
  let newest;
  follower.counter("followed").watch((update) => (newest = update), { onStatus: (connected) => statuses.push(connected) });
  const following = Promise.all([
    (async () => {
      for await (const { version } of follower.counter("followed").follow()) history.push(version);
    })(),
    (async () => {
      for await (const { events } of follower.followFeed({ kinds: ["counter"], prefix: "followed" })) feed.push(...events.map(({ version }) => version));
    })(),
  ]);
  await until("the first state", () => newest);
  assert.deepEqual(newest, { kind: "counter", id: "followed", version: 0, exists: false });
  for (const version of [1, 2, 3]) {
    proxy.cut();
    await berth.counter("followed").add({ by: 1 });
    await until(`version ${version}`, () => newest.state?.value === version && history.length >= version && feed.length >= version);
  }
  await berth.counter("followed").delete();
  await until("the deletion", () => !newest.exists && history.length >= 4 && feed.length >= 4);
  follower.close();
  await following;
  assert.deepEqual([history, feed, statuses.slice(0, 3)], [[1, 2, 3, 4], [1, 2, 3, 4], [true, false, true]]);
  const refusal = await new Promise((onError) => berth.entity("missing", "x").watch(assert.fail, { onError }));
  assert.equal(refusal.code, "unknown-kind");
});

test("commands whose answers are lost at random each take effect once", { skip: onSocket && "client-cases cuts sockets" }, async (context) => {
  const [commands, workers, random] = [10_000, 50, seeded(7)];
  const losses = [
    (response) => response.destroy(),
    (response) => response.writeHead(502).end("Bad Gateway"),
    (response) => response.writeHead(200, { "content-length": 99 }).write('{"vers', () => response.destroy()),
  ];
  let lost = 0;
  const proxy = await serveProxy(cluster.url, (response) => random() < 0.25 && Boolean(losses[(lost += 1) % losses.length](response) ?? true));
  context.after(proxy.stop);
  const lossy = connect({ url: proxy.url, ordered: false, socket: false });
  let [next, replayed] = [0, 0];
  await Promise.all(Array.from({ length: workers }, async () => {
    while (next < commands) {
      const number = (next += 1);
      const result = await lossy.counter(`lossy-${number % 10}`).add({ by: number });
      assert.ok(result.ok);
      replayed += Number(result.replayed);
    }
  }));
  const applied = [];
  for await (const { events, caughtUp } of berth.followFeed({ kinds: ["counter"], prefix: "lossy-", limit: 1000 })) {
    applied.push(...events.map(({ data }) => data.by));
    if (caughtUp) break;
  }
  assert.deepEqual(applied.sort((one, other) => one - other), Array.from({ length: commands }, (_, index) => index + 1));
  assert.ok(replayed > commands / 10, `only ${replayed} commands were replayed`);
  context.diagnostic(`${commands} commands, ${lost} lost answers, ${replayed} replayed outcomes`);
});

/** Each line after `@ts-expect-error` must fail to compile. */
const USES = `
import { connect, RefusedError, type AnyKinds } from "berth-client";
import { useEntity } from "berth-client/react";
import type { Kinds } from "./kinds.js";
import type { Kinds as Odd } from "./odd.js";

const berth = connect<Kinds>({ url: "" });
const result = await berth.account("a").withdraw({ amountCents: 1 });
export const known: [number | string, boolean] = [result.ok ? result.reply.balanceCents : result.rejected, result instanceof RefusedError];
berth.counter("a").watch((update) => update.exists && update.state.value.toFixed());
await berth.document("a").put({ value: ["anything"] });
for await (const event of berth.cart("a").follow()) if (event.type === "item-added") event.data.sku.trim();
for (const event of (await berth.feed()).events) if (event.kind === "counter" && event.type === "added") event.data.by.toFixed();
for await (const event of berth.counter("a").follow()) if (event.type === "berth-summary") event.data.value.toFixed();
for await (const event of berth.entity("crdt-set", "a").follow()) if (event.type === "berth-summary") event.data.fields;
for (const event of (await berth.feed()).events) if (event.kind === "crdt-set" && event.type === "berth-summary") event.data.size;
await connect<AnyKinds>({ url: "" }).entity("any", "a").execute("any");
// @ts-expect-error
berth.carts("a");
// @ts-expect-error
berth.cart("a").addItems({ sku: "tea", quantity: 1, unitPriceCents: 1 });
// @ts-expect-error
berth.cart("a").addItem();
// @ts-expect-error
berth.cart("a").execute("add-item", { sku: 7, quantity: 1, unitPriceCents: 1 });
// @ts-expect-error
berth.cart("a").checkout({ now: true });
// @ts-expect-error
result.reply;
// @ts-expect-error
(await berth.counter("a").get())?.state.total;
// @ts-expect-error
berth.query("cart", { where: [["totalCent", "gt", 1]] });
// @ts-expect-error
result.rejected === "insufficent-funds";
result.rejected === "insufficient-funds";
berth.query("document", { order: "any.path" });
export const useBalance = () => useEntity(berth.account("a")).state?.balanceCents.toFixed();

const odd = connect<Odd>({ url: "" });
odd.entity("query", "a").execute("then", { [NAME]: NAME });
odd.entity("query", "a")["step-2"]({ [NAME]: NAME });
// @ts-expect-error
odd.entity("query", "a").then;
// @ts-expect-error
odd.entity("query", "a").execute("get", { [NAME]: "other" });
// @ts-expect-error
import type { Escaped } from "./odd.js";
`;

test("the packed client passes tsc --strict with generated types, and runs the manual's example", async (context) => {
  const folder = await mkdtemp(join(tmpdir(), "berth-client-"));
  context.after(() => rm(folder, { recursive: true }));
  const write = (name, text) => writeFile(join(folder, name), text);
  const types = (url, ...more) => run(folder, join(programs, "berth"), "types", "--url", url, ...more);
  await write("package.json", '{"type":"module"}');
  const packed = (await run(folder, "npm", "pack", "--silent", PACKAGE)).trim();
  await run(folder, "npm", "install", "--offline", "--no-audit", `./${packed}`);
  const { version } = JSON.parse(await readFile(join(folder, "node_modules/berth-client/package.json"), "utf8"));
  assert.equal(`berth ${version}\n`, await run(folder, join(programs, "berth"), "--version"));

  const name = '"; */ export type Escaped = 1; /*\\\n\u2028`${x}` \n@ts-expect-error';
  const definition = { description: name, type: "object", properties: { [name]: { const: name, description: name } }, required: [name] };
  const schema = { description: name, $ref: `#/$defs/${encodeURIComponent(name.replaceAll("/", "~1"))}`, $defs: { [name]: definition } };
  const kinds = ["query", name].map((kind) => ({ kind, state: schema, reply: true, commands: { get: schema, then: schema, "step-2": schema }, events: { [name]: schema } }));
  const odd = await serve((_, response) => response.end(JSON.stringify({ kinds })));
  context.after(odd.stop);
  const example = /```ts.*?\n(.*?)```/s.exec(await readFile(join(PACKAGE, "../manual/build/typescript-client.md"), "utf8"))[1];
  await write("kinds.d.ts", await types(cluster.url));
  await write("odd.d.ts", await types(odd.url));
  await write("uses.ts", USES.replaceAll("NAME", () => JSON.stringify(name)));
  await write("readme.ts", example.replace("http://127.0.0.1:8080", cluster.url));
  await run(folder, TSC, "--strict", "--module", "nodenext", "--target", "es2022", "uses.ts", "readme.ts");
  assert.match(await run(folder, process.execPath, "readme.js"), /^900$.*checked-out/ms);

  // Up to here, React was not installed.
  for (const name of ["react", "@types"]) await symlink(join(PACKAGE, "node_modules", name), join(folder, "node_modules", name));
  const guide = await readFile(join(PACKAGE, "../manual/build/react.md"), "utf8");
  await write("kinds.d.ts", await types(cluster.url, "--bigint"));
  await write("guide.tsx", guide.match(/(?<=```tsx\n).*?(?=```)/gs).join(""));
  await run(folder, TSC, "--strict", "--module", "nodenext", "--target", "es2022", "--jsx", "react-jsx", "guide.tsx");
  await run(folder, process.execPath, "guide.js");
});
