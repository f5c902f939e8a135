// A family of kinds through every way into a real cluster: REST, gRPC, MCP, roles, the client, the feed, the programs and the console.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { createHash } from "node:crypto";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import http2 from "node:http2";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { connect } from "../../../shared/typescript/src/index.js";
import { offScreen, violationsOf } from "./accessibility.js";
import { launch, openPage, programs, startBerth, until } from "./harness.js";

/** A kind whose command `set` replaces its state. */
const source = (name, fields, initial, more = "") => `
import { allow, kind, t } from "berth";
const fields = t.object(${fields});
export default kind({
  name: "${name}", state: fields, initial: ${initial}, commands: { set: fields }, events: { set: fields }, ${more}
  decide: { set: (_, data) => ({ events: [{ type: "set", data }] }) },
  evolve: { set: (_, data) => data },
});`;
const MEMBERS = 'access: [allow.read({ in: "@org.members" }), allow.read({ claim: "team", value: "support" })],';
const KINDS = {
  org: source("org", "{ members: t.array(t.string()) }", "{ members: [] }"),
  member: source("org.member", "{ name: t.string() }", '{ name: "" }', MEMBERS),
  comment: source("org.issue.comment", "{ text: t.string() }", '{ text: "" }'),
  issue: source(
    "org.issue",
    '{ title: t.string(), labels: t.array(t.string()), assignee: t.ref("org.member") }',
    '{ title: "", labels: [], assignee: "none/none" }',
    `${MEMBERS} shownState: ["title"], indexes: [{ on: ["@parent", "@updated"], with: ["title", "labels[]", "assignee"] }],`,
  ),
};
const ROLES = { ops: ["admin"], acme: ["write:*:{name}/", "write:org:{name}", "read:org.issue:acme/"] };
const keyOf = ([name, roles]) =>
  `{ name = "${name}", hash = "sha256:${createHash("sha256").update(`${name}-key`).digest("hex")}", roles = ${JSON.stringify(roles)} }`;
const CONFIG = `
node.scripts.time_max = "5s"
gateway.mcp.kinds = ["*"]
gateway.auth.keys = [${Object.entries(ROLES).map(keyOf).join(", ")}]`;
const issue = (title, labels = [], assignee = "acme/ann") => ({ title, labels, assignee });

const folder = mkdtempSync(join(tmpdir(), "berth-family-"));
let cluster, berth;

before(async () => {
  mkdirSync(join(folder, "kinds"));
  for (const [name, text] of Object.entries(KINDS)) writeFileSync(join(folder, "kinds", `${name}.ts`), text);
  writeFileSync(join(folder, "token"), "ops-key");
  cluster = await startBerth({ args: ["--kinds", join(folder, "kinds")], config: CONFIG });
  berth = connect({ url: cluster.url, token: "ops-key", attemptMs: 30_000, deadlineMs: 60_000 });
  await until("the kinds", () => berth.org("acme").set({ members: ["jwt:ann"] }));
  await berth.org("acme2").set({ members: ["jwt:bob"] });
  await berth["org.member"]("acme/ann").set({ name: "Ann" });
  await berth["org.issue"]("acme/1").set(issue("Login fails in Safari", ["bug", "ui"]));
  await berth["org.issue"]("acme/2").set(issue("Export <b>all</b> issues"));
  await berth["org.issue"]("acme2/1").set(issue("Secret", [], "acme2/bob"));
  await berth["org.issue.comment"]("acme/1/1").set({ text: "Also in Firefox" });
});

after(async () => {
  berth?.close();
  await cluster?.stop();
  rmSync(folder, { recursive: true });
});

function ask(method, path, body, token = "ops-key") {
  const headers = { authorization: `Bearer ${token}`, "content-type": "application/json", prefer: "wait=30" };
  return fetch(cluster.url + path, { method, headers, body: body && JSON.stringify(body) });
}

function run(program, ...args) {
  const env = { PATH: process.env.PATH, BERTH_URL: cluster.url, BERTH_TOKEN_FILE: join(folder, "token") };
  const { status, stdout, stderr } = spawnSync(join(programs, program), args, { env, encoding: "utf8" });
  return { status, text: stdout + stderr };
}

test("paths take plain and encoded slashes, and explain wrong ones", async () => {
  for (const path of ["acme/1", "acme%2F1", "acme/1/events"]) assert.equal((await ask("GET", `/v1/entities/org.issue/${path}`)).status, 200);
  const short = await ask("POST", "/v1/entities/org.issue/acme/set", {});
  assert.deepEqual([short.status, (await short.json()).detail.includes("2 segments")], [405, true]);
  const parentless = await ask("POST", "/v1/entities/org.issue.comment?command=set&prefix=acme/", { text: "" });
  assert.match((await parentless.json()).detail, /prefix of the form ORG\/ISSUE\//);
  const created = await ask("POST", "/v1/entities/org.issue.comment?command=set&prefix=acme/2/", { text: "" });
  assert.match(created.headers.get("location"), /^\/v1\/entities\/org\.issue\.comment\/acme\/2\/[0-9a-f]{32}$/);
  assert.equal((await ask("DELETE", created.headers.get("location"))).status, 204);
  const hash = async (path) => (await (await fetch(`${cluster.admin}/v1/cluster/explain/${path}`)).json()).hash;
  assert.equal(await hash("org.issue.comment/acme/1/1"), await hash("org/acme"));
  assert.ok((await (await ask("GET", "/openapi.json")).json()).paths["/v1/entities/org.issue/{orgId}/{id}/set"]);
});

test("a tenant's key reads its family and its feed, and no other", async () => {
  const paths = ["org/acme", "org.issue.comment/acme/1/1", "org/acme2", "org.issue/acme2/1"];
  const answers = await Promise.all(paths.map((path) => ask("GET", `/v1/entities/${path}`, undefined, "acme-key")));
  assert.deepEqual(answers.map(({ status }) => status), [200, 200, 403, 403]);
  const ids = async (path, token) => (await (await ask("GET", path, undefined, token)).json()).events.map(({ id }) => id);
  assert.deepEqual(await ids("/v1/feed?kind=org.issue", "acme-key"), ["acme/1", "acme/2"]);
  assert.deepEqual(await ids("/v1/feed?prefix=acme/1/"), ["acme/1/1"]);
  const sync = (prefix) => ({ member: "a", filter: { kinds: ["org.issue"], prefix }, from: "now" });
  const joined = async (prefix) => (await ask("POST", "/v1/entities/berth-consumer/acme%2Fmail/sync", sync(prefix), "acme-key")).status;
  assert.deepEqual([await joined("acme2/"), await joined("acme/")], [403, 200]);
});

test("a live query searches by word and label, and follows an included entity", async () => {
  const where = [["@parent", "eq", "acme"], ["title", "has", "safari LOGIN"], ["labels[]", "eq", "bug"]];
  let page;
  const stop = berth.watchQuery("org.issue", { where, include: ["assignee"] }, (next) => (page = next));
  await until("the page", () => page);
  assert.deepEqual(page.entities.map(({ id, fields }) => [id, fields["labels[]"]]), [["acme/1", ["bug", "ui"]]]);
  await berth["org.member"]("acme/ann").set({ name: "Ann Lee" });
  await until("the new name", () => page.included[0].state.name === "Ann Lee");
  stop();
  for (const words of ["123", '"safari"']) {
    assert.deepEqual((await berth.query("org.issue", { where: [where[0], ["title", "has", words]] })).entities, []);
  }
});

test("gRPC reads a child, and an event stream names its path", async (context) => {
  const session = http2.connect(cluster.url);
  context.after(() => session.destroy());
  const field = (number, text) => [(number << 3) | 2, text.length, ...Buffer.from(text)];
  const message = [...field(1, "org.issue"), ...field(2, "acme/1")];
  const head = { ":method": "POST", ":path": "/berth.v1.Entities/Get", "content-type": "application/grpc", authorization: "Bearer ops-key" };
  const call = session.request(head).end(Buffer.from([0, 0, 0, 0, message.length, ...message]));
  assert.match(Buffer.concat(await call.toArray()).toString(), /Login fails/);

  const headers = { authorization: "Bearer ops-key", accept: "text/event-stream" };
  let text = "";
  for await (const piece of (await fetch(`${cluster.url}/v1/entities/org.issue/acme/1/events`, { headers })).body) {
    if ((text += Buffer.from(piece)).includes('"subject"')) break;
  }
  assert.match(text, /"source":"[^"]*\/v1\/entities\/org\.issue\/acme\/1"/);
});

test("tools have no dots, and reach their kinds", async () => {
  const headers = { authorization: "Bearer ops-key", "content-type": "application/json", accept: "application/json, text/event-stream" };
  const call = async (method, params) => {
    const body = JSON.stringify({ jsonrpc: "2.0", id: 1, method, params });
    return (await (await fetch(`${cluster.url}/mcp/org.issue.comment`, { method: "POST", headers, body })).json()).result;
  };
  assert.deepEqual((await call("tools/list", {})).tools.map(({ name }) => name), ["find", "get", "history", "org_issue_comment_set", "totals"]);
  const given = { version: 0, idempotencyKey: "k", idPrefix: "acme2/1/", arguments: { text: "Hello" } };
  assert.match((await call("tools/call", { name: "org_issue_comment_set", arguments: given })).structuredContent.id, /^acme2\/1\//);
});

test("commands, imports and flows take children", () => {
  assert.match(run("berth", "call", "org.issue.comment/acme2/1/cli", "set", '{"text":"Typed"}').text, /version 1/);
  assert.match(run("berth", "history", "org.issue.comment/acme2/1/cli").text, /Typed/);
  assert.match(run("berth", "get", "org.issue/acme").text, /2 segments, as in ORG\/ISSUE/);
  assert.match(run("berth", "find", "org.issue", "--where", "@parent:eq:acme", "--where", "title:has:export").text, /^acme\/2 .*\n$/);
  assert.match(run("berth", "types").text, /referenced: { kind: "org.member"; state: Kinds\["org.member"\]\["state"\] }/);

  const command = (kind, id, body) => `${JSON.stringify({ kind, id, command: "set", body })}\n`;
  const family = (org) => command("org", org, { members: [] }) + command("org.member", `${org}/a`, { name: "" });
  const file = join(folder, "orgs.ndjson");
  writeFileSync(file, command("org.member", "nobody/a", { name: "" }) + [..."abcdefgh"].map(family).join(""));
  const { text } = run("berth-connect", "--url", cluster.url, "--token-file", join(folder, "token"), "import", file, "--keep-going");
  assert.equal(text.match(/parent does not exist/g)?.length, 1, text);
  assert.match(run("berth", "get", "org.member/h/a").text, /version 1/);

  const flow = `[flows.a]\nfrom = [{ feed = "org.issue", prefix = "acme2/" }]\nsteps = [{ jq = "{id}" }]\nto = { files = "${folder}/out" }`;
  writeFileSync(join(folder, "flows.toml"), flow);
  assert.match(run("berth-connect", "--url", cluster.url, "--config", join(folder, "flows.toml"), "try", "a").text, /^{"id":"acme2\/1"}\n[^{]*$/);
});

test("the console shows a family, a column per field, and a user's view", async (context) => {
  const browser = await launch();
  context.after(() => browser.close());
  const { page, problems } = await openPage(browser);
  const shows = (locator, texts) => until(texts.join(), async () => (await locator.allTextContents()).join() === texts.join());
  const check = async (name) => {
    assert.deepEqual(await violationsOf(page), []);
    if (process.env.SCREENSHOTS) await page.screenshot({ path: join(process.env.SCREENSHOTS, `${name}.png`) });
  };
  await page.goto(`${cluster.admin}/console/#/entities/org.issue/acme/1`);
  await page.getByRole("button", { name: "Enter credentials" }).click();
  await page.getByRole("dialog").locator("[name=api]").fill("ops-key");
  await page.keyboard.press("Enter");
  const family = page.getByRole("region", { name: "Family" });
  await shows(family.getByRole("link"), ["org/acme", "org.issue.comment", "1"]);
  await check("family");
  await family.getByRole("link", { name: "org/acme" }).click();
  await shows(family.getByRole("link"), ["org.issue", "1", "2", "org.member", "ann"]);
  await page.getByRole("button", { name: "Delete…" }).click();
  await page.getByRole("dialog", { name: "Delete this entity and all its children?" }).getByText("Keep it").click();

  await family.getByRole("link", { name: "org.issue" }).click();
  await shows(page.getByRole("rowheader"), ["acme/1", "acme/2"]);
  assert.deepEqual((await page.getByRole("columnheader").allTextContents()).sort(), ["Id", "Version", "assignee", "labels", "title"]);
  await page.getByRole("cell", { name: "Export <b>all</b> issues" }).waitFor();
  const viewAs = async (name, claims = "") => {
    await page.getByLabel("End user", { exact: true }).fill(name);
    await page.getByLabel("Claims").fill(claims);
    await page.getByRole("button", { name: "View as" }).click();
    await page.getByRole("status").getByText(name).waitFor();
  };
  await viewAs("jwt:bob");
  await page.getByText("This user may not make this search").waitFor();
  await viewAs("jwt:eve", '{"team":"support"}');
  await shows(page.getByRole("rowheader"), ["acme/1", "acme/2"]);
  await viewAs("jwt:ann");
  await shows(page.getByRole("rowheader"), ["acme/1", "acme/2"]);
  await shows(page.getByRole("columnheader"), ["Id", "Version", "title"]);
  assert.equal(await page.getByRole("link", { name: /^(New|acme\/1)$/ }).count(), 0);
  await check("user");
  await page.setViewportSize({ width: 375, height: 740 });
  assert.deepEqual(await offScreen(page), []);

  await page.getByRole("link", { name: "Back to your own view" }).click();
  await page.getByRole("navigation", { name: "Kinds" }).getByRole("link", { name: "org.member" }).click();
  await page.getByRole("link", { name: "New", exact: true }).click();
  await page.getByText("A new org.member needs a parent").waitFor();
  await page.goto(`${cluster.admin}/console/#/entities/org.member?prefix=acme2/&create=1&command=set`);
  await page.getByRole("textbox", { name: "name" }).fill("Bob");
  await page.getByRole("button", { name: "Run set" }).click();
  await page.waitForURL(/org\.member\/acme2%2F[0-9a-f]{32}$/);
  assert.deepEqual(problems, []);
});
