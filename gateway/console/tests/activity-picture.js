// Takes the manual's picture of Activity, in which one command waits behind a slow one. BERTH_PROGRAMS names the programs' folder.

import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { deploymentOf, launch, openPage, root, startBerth, until } from "../../../loadtests/scenarios/javascript/harness.js";

const KIND = `import { kind, reject, t } from "berth";
const nothing = t.object({}), changed = { events: [{ type: "changed" }] };
kind({
  name: "invoice", state: t.null(), initial: null, events: { changed: nothing }, evolve: { changed() {} },
  commands: { open: nothing, "add-line": nothing, recalculate: nothing, send: nothing },
  rejections: ["no-address"],
  decide: {
    open: () => changed,
    "add-line": () => changed,
    recalculate() {
      console.warn("pricing all lines again");
      for (let step = 0; step < 6e5; step++) Math.sqrt(step);
      return changed;
    },
    send: () => reject("no-address", "the customer has no address"),
  },
});`;

const config = 'node.scripts = { development = true, time_max = "5s" }';
const { url, admin, stop } = await startBerth({ args: ["--scripts"], config });
const browser = await launch();
try {
  const headers = { "content-type": "application/json" };
  const upload = { method: "PUT", headers, body: deploymentOf({ "invoice.js": KIND }) };
  await until("the deployment", async () => (await fetch(`${admin}/v1/deployment`, upload)).ok);
  const send = (/** @type {string} */ path) =>
    fetch(`${url}/v1/entities/invoice/${path}`, { method: "POST", headers, body: "{}" });

  for (const path of ["1041/open", "1042/open", "1042/add-line"]) await send(path);
  await Promise.all([send("1042/recalculate"), sleep(30).then(() => send("1042/add-line"))]);
  await send("1042/send");

  const { page } = await openPage(browser);
  await page.setViewportSize({ width: 1280, height: 490 });
  await page.goto(`${admin}/console/#/activity?id=1042`);
  await page.getByText("no-address").waitFor();
  await page.screenshot({ path: join(root, "gateway/console-activity.png") });
} finally {
  await browser.close();
  await stop();
}
