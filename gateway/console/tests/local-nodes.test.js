// Tests of the console of a one-process cluster: its buttons under the load of k6, and the placement of an entity.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { join } from "node:path";
import { after, before, describe } from "node:test";
import { connect } from "../../../shared/typescript/src/index.js";
import { full, launch, root, startBerth, startCluster, until } from "../../../loadtests/scenarios/javascript/harness.js";
import { card, keyOf, scenarios, secret, sees, signIn } from "./scenarios.js";

/** The buttons must be used within this time. */
const LOAD_SECONDS = full ? 30 : 45;

let browser;

describe("the nodes of a local cluster", () => {
  before(() => void (browser = launch()));
  after(async () => (await browser).close());
  describe("for its developer", forItsDeveloper);
  describe("with credentials", withCredentials);
  describe("are those of no other cluster", inSeparateProcesses);
});

const button = (page, name) => page.getByRole("button", { name, exact: true });
const nodeCard = (page, name) => page.locator(".node").filter({ has: page.getByRole("link", { name, exact: true }) });
const showsState = (page, name, state) => nodeCard(page, name).getByText(state, { exact: true }).waitFor();
const fact = (page, term) => page.getByRole("group", { name: "Placement" }).locator(`dt:text-is("${term}") + dd`);

function forItsDeveloper() {
  let cluster;
  const it = scenarios(() => browser, () => cluster, { viewport: { width: 1300, height: 860 } });
  const explain = async () => (await fetch(`${cluster.admin}/v1/cluster/explain/counter/a%2Fb`)).json();

  before(async () => {
    // The cards show their meters only after the first measurement of the load.
    cluster = await startBerth({ nodes: 3, shards: 6, config: 'node.cluster.balance_after = "10s"' });
    await connect({ url: cluster.url }).entity("counter", "a/b").execute("add", { by: 1 });
  });
  after(() => cluster.stop());

  it("an entity's page names its shard, owner and followers", async ({ page, visit }) => {
    await visit(["entities", "counter", "a/b"]);
    await until("the placement that the admin API reports", async () => {
      const { shard, owner, replicas, addresses } = await explain();
      const names = addresses.map((address) => address.split(":")[0]);
      const [ownerName] = names.splice(replicas.indexOf(owner), 1);
      const shown = await Promise.all(["Shard", "Owner", "Followers"].map((term) => fact(page, term).innerText()));
      assert.deepEqual(shown, [String(shard), ownerName, names.toSorted().join(", ")]);
      return true;
    });
  });

  it("no heading repeats the name of a node", async ({ page, visit }) => {
    await visit(["cluster"]);
    await showsState(page, "node-3", "ready");
    assert.deepEqual(await page.locator(".zone > h3").allInnerTexts(), []);
  });

  it("the cards of nodes hold their content at every width", async ({ page, visit }) => {
    await visit(["cluster"]);
    await page.locator(".node .metered").first().waitFor();
    for (const width of [375, 800, 1000, 1100, 1200, 1440, 1920, 1300]) {
      await page.setViewportSize({ width, height: 860 });
      const overflowing = await page.evaluate(() => {
        const boxes = document.querySelectorAll("html, .node, .node-facts, .node .metered");
        return [...boxes].filter((box) => box.scrollWidth > box.clientWidth).map((box) => box.className || "page");
      });
      assert.deepEqual(overflowing, [], `at ${width} pixels`);
    }
  });

  it("buttons add and kill a node under k6", async ({ page, visit, note }) => {
    await visit(["cluster"]);
    const settings = { BASE_URL: cluster.url, VUS: "2", DURATION: `${LOAD_SECONDS}s`, P95_MS: full ? "2000" : "60000" };
    const k6 = spawn("k6", ["run", "--quiet", "--no-usage-report", join(root, "loadtests/k6/smoke.js")], {
      env: { ...process.env, ...settings },
    });
    let report = "";
    for (const output of [k6.stdout, k6.stderr]) output.on("data", (text) => (report += text));
    const ended = once(k6, "close");
    try {
      const commands = page.locator(".stat", { hasText: "Commands" }).locator(".value");
      await until("the load of k6", async () => Number.parseFloat(await commands.innerText()) > 0);

      await button(page, "Add a node").dblclick({ delay: 300 });
      await sees(card(page, "Activity"), "node-4 took over");
      await showsState(page, "node-4", "ready");
      assert.equal(await nodeCard(page, "node-5").count(), 0);

      await button(page, "Kill node-4").click();
      await showsState(page, "node-4", "killed");
      await sees(card(page, "Needs attention"), /node-4.*does not answer/);
      await until("new owners", async () => !(await card(page, "Shards").innerText()).includes("No owner"));
      assert.equal(k6.exitCode, null, `k6 has ended too early:\n${report}`);

      const [status] = await ended;
      note(report);
      assert.equal(status, 0, report);
    } finally {
      k6.kill("SIGKILL");
    }

    await button(page, "Start node-4").click();
    await showsState(page, "node-4", "ready");
    await button(page, "Drain node-4").click();
    await sees(page.getByRole("dialog"), "removed for good");
    await button(page, "Drain it").click();
    await nodeCard(page, "node-4").waitFor({ state: "detached" });
  });

  it("a lost majority is a finding until nodes start", async ({ page, visit }) => {
    await visit(["cluster"]);
    await button(page, "Kill node-1").click();
    await showsState(page, "node-1", "killed");
    await button(page, "Drain node-2").click();
    await button(page, "Drain it").click();
    await sees(page.getByRole("alert"), "Add or start a node first");
    await button(page, "Kill node-2").click();
    await sees(card(page, "Needs attention"), /No quorum for shards 0, 1, 2, 3, 4, 5.*Start the missing nodes/);
    await page.getByRole("link", { name: "Open the runbook for quorum-lost" }).click();
    await page.getByRole("heading", { name: "A shard has lost its quorum" }).waitFor();
    await page.goBack();
    await button(page, "Kill node-3").click();
    await sees(card(page, "Needs attention"), "No node of a cluster answers");

    for (const name of ["node-1", "node-2", "node-3"]) await button(page, `Start ${name}`).click();
    for (const name of ["node-1", "node-2", "node-3"]) await showsState(page, name, "ready");
    const { version } = await connect({ url: cluster.url }).entity("counter", "a/b").execute("add", { by: 1 });
    assert.equal(version, 2);
  });
}

function withCredentials() {
  let cluster;
  const it = scenarios(() => browser, () => cluster);

  before(async () => {
    const config = `gateway.admin_auth.keys = [${keyOf("reader", "read")}, ${keyOf("operator", "admin")}]`;
    cluster = await startBerth({ config, token: secret("reader") });
  });
  after(() => cluster.stop());

  it("only an admin gets the buttons", async ({ page, visit }) => {
    await visit(["cluster"]);
    await signIn(page, "reader");
    await showsState(page, "node-1", "ready");
    assert.equal(await card(page, "Nodes").getByRole("button").count(), 0);

    await button(page, "Sign out").click();
    await signIn(page, "operator");
    await button(page, "Kill node-1").click();
    await showsState(page, "node-1", "killed");
  });
}

function inSeparateProcesses() {
  let cluster;
  const it = scenarios(() => browser, () => cluster);

  before(async () => void (cluster = await startCluster({ nodes: 1, shards: 1 })));
  after(() => cluster.stop());

  it("berth-gateway has no buttons, routes or header for nodes", async ({ page, visit }) => {
    await visit(["cluster"]);
    await page.locator(".node").waitFor();
    assert.equal(await card(page, "Nodes").getByRole("button").count(), 0);

    for (const path of ["/v1/local/nodes", "/console/api/local/nodes"])
      assert.equal((await fetch(cluster.admin + path, { method: "POST" })).status, 404, path);
    const answer = await fetch(`${cluster.url}/v1/entities/counter/a/add`, { method: "POST" });
    assert.deepEqual([answer.status, answer.headers.get("berth-served-by")], [200, null]);
  });
}
