// The example application in Chromium, started as its README says.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readFile } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { launch, openPage, programs, startBerth, until } from "./harness.js";

const PROGRAM = join(programs, "examples", "seats");

/** Starts the example on free ports, and returns the addresses of its start-up message. */
async function start(context) {
  const { gateway, stop } = await startBerth({ program: "examples/seats", shards: 1, args: ["--page-port", "0"] });
  context.after(stop);
  await until("the start-up message", () => gateway.log().includes("Ctrl-C stops."));
  return { page: /^ {2}page +(\S+)/m.exec(gateway.log())[1], api: /REST API +(\S+)/.exec(gateway.log())[1] };
}

test("two guests compete for a seat, one hold expires and one is bought", async (context) => {
  const browser = await launch();
  context.after(() => browser.close());
  const addresses = await start(context);
  const [ann, bob] = await Promise.all(["<b>Ann</b>", "Bob"].map(async (name) => {
    const { page, problems } = await openPage(browser, { reducedMotion: "reduce" });
    await page.goto(addresses.page);
    await page.getByLabel("Name").fill(name);
    return { page, problems, seat: (label) => page.locator(`button[aria-label="${label}"]`) };
  }));

  await ann.page.getByLabel("Hold for").selectOption("120");
  await ann.seat("A1, free").press("ArrowDown");
  await ann.seat("B1, free").waitFor();
  await ann.page.keyboard.press("Enter");
  await bob.seat("B1, held").click();
  await bob.page.getByText("Sorry, B1 is taken.").waitFor();
  await ann.page.getByText("Buy 1 ticket").dblclick();
  await Promise.all([ann.seat("B1, your ticket").waitFor(), bob.page.getByText("sold to <b>Ann</b>").waitFor()]);

  await bob.page.getByLabel("Hold for").selectOption("3");
  await bob.seat("C7, free").click();
  await bob.page.getByText("Your hold on C7 has expired.").waitFor();
  const { events } = await (await fetch(`${addresses.api}/v1/entities/seat/C7/events`)).json();
  assert.deepEqual(events.map(({ type }) => type), ["held", "expired"]);
  await ann.page.getByText("Enjoy the show!").waitFor();
  await ann.seat("C7, free").click();
  await bob.seat("C7, held").waitFor();
  assert.deepEqual([...ann.problems, ...bob.problems], []);

  const committed = await readFile(new URL("../../../deploy/local/examples/seats/kinds.d.ts", import.meta.url), "utf8");
  const generated = execFileSync(PROGRAM, ["types", "--url", addresses.api], { encoding: "utf8" });
  assert.equal(committed, generated, "kinds.d.ts is out of date; write it again with the example's subcommand `types`");
});
