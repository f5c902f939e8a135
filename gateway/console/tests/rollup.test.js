// The console's view Roll-ups in Chromium.

import assert from "node:assert/strict";
import { test } from "node:test";
import { offScreen, violationsOf } from "../../../loadtests/scenarios/javascript/accessibility.js";
import { deploymentOf, launch, openPage, startBerth, until } from "../../../loadtests/scenarios/javascript/harness.js";

const KIND = `import { kind, t } from "berth";
const reading = t.object({ site: t.string(), at: t.integer(), wh: t.integer(), cost: t.decimal(2) });
kind({
  name: "meter", state: t.object({ site: t.string() }), initial: { site: "" },
  commands: { report: t.object({ readings: t.array(reading) }) }, events: { reported: reading },
  decide: { report: (_, { readings }) => ({ events: readings.map((data) => ({ type: "reported", data })) }) },
  evolve: { reported: (_, { site }) => ({ site }) },
  rollups: [
    { name: "energy", events: ["reported"], time: "at", numbers: ["wh", "cost"], groupBy: ["site"], keep: { hour: "9d", day: "99d" } },
    { name: "reports", events: ["reported"], keep: { month: "99d" } },
  ],
});`;
const MARKUP = "<img src=x onerror=alert(1)>";
const HOUR_MS = 3_600_000;

test("a roll-up becomes a chart and a table", async (context) => {
  const { url, admin, stop } = await startBerth({ args: ["--scripts"], config: 'node.scripts.time_max = "5s"' });
  context.after(stop);
  const headers = { "content-type": "application/json" };
  const browser = await launch();
  context.after(() => browser.close());
  const { page, problems } = await openPage(browser);

  await page.goto(`${admin}/console/#/rollups`);
  await page.getByText("No roll-ups").waitFor();
  const upload = { method: "PUT", headers, body: deploymentOf({ "meter.js": KIND }) };
  await until("the deployment", async () => (await fetch(`${admin}/v1/deployment`, upload)).ok);

  // All readings are of yesterday, so the test may pass midnight.
  const midnight = new Date().setUTCHours(-24, 0, 0, 0);
  const report = async (id, site, whByHour) => {
    const readings = Object.entries(whByHour).map(([hour, wh]) => ({ site, at: midnight + hour * HOUR_MS, wh, cost: "0.10" }));
    const answer = await fetch(`${url}/v1/entities/meter/${id}/report`, { method: "POST", headers, body: JSON.stringify({ readings }) });
    assert.ok(answer.ok, await answer.text());
  };
  await report("a", "harbour", { 0: 100, 1: 200, 2: 400, 5: 300, 6: 250 });
  await report("b", "harbour", { 0: 100, [-24_000]: 1 });
  await report("c", MARKUP, { 1: 50, 2: 70, 3: 120, 4: 90 });
  await page.reload();

  const picture = page.getByRole("img", { name: /The table below has the values/ });
  const values = () => page.locator("tbody tr").evaluateAll((rows) => rows.map((row) => [...row.cells].slice(1).map((cell) => cell.textContent).join("|")));
  const expectValues = (...rows) => until(`the rows ${rows}`, async () => (assert.deepEqual(await values(), rows), true));
  const show = async (choices) => {
    for (const [name, value] of Object.entries(choices)) {
      const control = page.getByLabel(name, { exact: true });
      await (name.startsWith("Only") ? control.fill(value) : control.selectOption({ label: value }));
    }
    await page.getByRole("button", { name: "Show" }).click();
  };

  await context.test("the whole kind comes first, with its skipped events", async () => {
    await expectValues("250", "300", "90", "120", "470", "250", "200");
    await page.getByText("Some events are in no period: 1 too old.").waitFor();
    assert.match(await picture.getAttribute("aria-label"), /^Sum of wh by hour, as 1 line\./);
  });

  await context.test("each group has a line, which breaks where events are missing", async () => {
    await show({ "Group by": "site" });
    await expectValues("|250", "|300", "90|", "120|", "70|400", "50|200", "|200");
    assert.deepEqual(await page.getByRole("list", { name: "Lines" }).getByRole("listitem").allTextContents(), [MARKUP, "harbour"]);
    assert.equal(await picture.locator(".stroke").last().getAttribute("d"), "M0,50L16.67,50L33.33,0M83.33,25L100,37.5");
    assert.deepEqual(await picture.locator(".levels span").allTextContents(), ["400", "300", "200", "100", "0"]);
    assert.equal(await page.locator("main img").count(), 0);
    if (process.env.BERTH_SCREENSHOT) await page.screenshot({ path: process.env.BERTH_SCREENSHOT });
    assert.deepEqual(await violationsOf(page), []);
  });

  await context.test("the choices select the values, and survive a reload", async () => {
    await show({ Number: "cost", Period: "day", "Only this group": "harbour" });
    await expectValues("0.60");
    await show({ Number: "wh", Statistic: "Average" });
    await expectValues("225");
    await show({ Statistic: "Greatest", "Only this id": "b" });
    await expectValues("100");
    await page.reload();
    await expectValues("100");
    await show({ "Only this id": "nobody" });
    await page.getByText("No values in the last 60 days").waitFor();
  });

  await context.test("new events appear by themselves, with all digits", async () => {
    await show({ Statistic: "Sum", "Only this id": "b" });
    await expectValues("100");
    await report("b", "harbour", { 7: Number.MAX_SAFE_INTEGER });
    await expectValues("9007199254741091");
  });

  await context.test("too many groups are cut, and fit a phone", async () => {
    for (let site = 1; site <= 8; site++) await report(`more-${site}`, `site ${site}`, { 0: 1000 + site });
    await page.goto(`${admin}/console/#/rollups/meter/energy?group=site`);
    await page.getByText("These are the 8 of 10 groups").waitFor();
    assert.deepEqual((await page.getByRole("columnheader").allTextContents()).slice(1, 3), ["harbour", "site 2"]);
    await page.emulateMedia({ colorScheme: "dark" });
    await page.setViewportSize({ width: 375, height: 740 });
    assert.deepEqual([await violationsOf(page), await offScreen(page)], [[], []]);
  });

  await context.test("a roll-up without numbers counts its events", async () => {
    await page.getByRole("link", { name: "meter: reports" }).click();
    await page.getByRole("table", { name: "Count of events by month" }).waitFor();
    assert.equal((await values()).map(Number).reduce((sum, count) => sum + count), 20);
    await page.goto(`${admin}/console/#/rollups/meter/other`);
    await page.getByText("There is no such roll-up").waitFor();
  });
  assert.deepEqual(problems, []);
});
