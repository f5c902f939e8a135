// The TypeScript client in real Next.js and workerd. Run `npm ci` here and in loadtests/scenarios/javascript, and then:
//
//   BERTH_PROGRAMS=FOLDER node --test runtimes.test.js

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { cp, mkdtemp, readdir, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { fileURLToPath } from "node:url";
import workerd from "workerd";
import { connect } from "../../../shared/typescript/src/index.js";
import { freePorts, launch, openPage, root, startBerth, until } from "../../scenarios/javascript/harness.js";

const HERE = fileURLToPath(new URL(".", import.meta.url));
const [sitePort, closedPort] = await freePorts(2);
const site = `http://127.0.0.1:${sitePort}`;
let cluster;

before(async () => (cluster = await startBerth({ args: ["--cors-origin", site] })));
after(() => cluster?.stop());

function start(context, program, words, options) {
  const child = spawn(program, words, { stdio: ["ignore", "inherit", "inherit"], ...options });
  context.after(() => child.kill("SIGKILL"));
  return child;
}

// The first date has neither the option `cache` nor weak references.
for (const date of ["2024-10-14", "2026-01-01"]) {
  test(`workerd with the compatibility date ${date} shares a client among requests`, async (context) => {
    const [folder, [port]] = [await mkdtemp(join(tmpdir(), "berth-workerd-")), await freePorts(1)];
    context.after(() => rm(folder, { recursive: true }));
    await cp(join(root, "shared/typescript/src"), join(folder, "client"), { recursive: true });
    await cp(join(HERE, "worker.js"), join(folder, "worker.js"));
    await writeFile(join(folder, "addresses.json"), JSON.stringify([`http://127.0.0.1:${closedPort}`, cluster.url]));
    const client = (await readdir(join(folder, "client"))).filter((name) => name.endsWith(".js") && !/^(react|testing)\./.test(name));
    const modules = ["worker.js", ...client.map((name) => `client/${name}`)].map((name) => `(name = "${name}", esModule = embed "${name}")`);
    const config = `using Workerd = import "/workerd/workerd.capnp";
      const config :Workerd.Config = (
        services = [
          (name = "main", worker = (compatibilityDate = "${date}", modules = [${modules}, (name = "addresses.json", json = embed "addresses.json")])),
          (name = "internet", network = (allow = ["local"])),
        ],
        sockets = [(name = "http", address = "127.0.0.1:${port}", http = (), service = "main")],
      );`;
    await writeFile(join(folder, "config.capnp"), config);
    start(context, workerd.default, ["serve", "config.capnp"], { cwd: folder });
    const ask = (path) => fetch(`http://127.0.0.1:${port}/${date}-${path}`);
    assert.deepEqual(await (await until("workerd", () => ask("a"))).json(), { ok: true, isCurrent: true, version: 3 });
    for (const [path, version] of [["a", 6], ["a?socket", 9]]) assert.deepEqual(await (await ask(path)).json(), { ok: true, isCurrent: true, version });
    const answers = await Promise.all(["b", "b", "c", "d"].map(async (path) => (await ask(path)).json()));
    assert.ok(answers.every(({ ok, isCurrent }) => ok && isCurrent));
  });
}

test("Next.js builds a page that reads, and passes both transports through its rewrites", async (context) => {
  const visits = connect({ url: cluster.url }).counter("visits");
  const options = { cwd: join(HERE, "site"), env: { ...process.env, GATEWAY: cluster.url, NEXT_TELEMETRY_DISABLED: "1" } };
  const next = (...words) => start(context, process.execPath, [join(HERE, "node_modules/next/dist/bin/next"), ...words], options);
  assert.deepEqual(await once(next("build"), "close"), [0, null]);
  let { reply: count } = await visits.add({ by: 1 });
  next("start", "--hostname", "127.0.0.1", "--port", String(sitePort));
  assert.match(await (await until("Next.js", () => fetch(site))).text(), /visits: 1</, "the page is rendered for each request");

  const browser = await launch();
  context.after(() => browser.close());
  for (const transport of ["http", "socket"]) {
    const { page, problems } = await openPage(browser);
    let updates = 0;
    page.on("websocket", (socket) => socket.on("framereceived", ({ payload }) => (updates += Number(payload.includes('"update"')))));
    await page.goto(`${site}/#${transport}`);
    const shown = () => page.getByRole("button", { name: `visits: ${count}`, exact: true }).waitFor();
    for (let round = 0; round < 3; round += 1) {
      count = (await visits.add({ by: 1 })).reply;
      await shown();
    }
    await page.getByRole("button").click();
    count += 1;
    await shown();
    if (transport === "socket") await until("an update on the socket", async () => (await visits.add({ by: 1 })) && updates > 0);
    assert.deepEqual(problems, []);
  }
});
