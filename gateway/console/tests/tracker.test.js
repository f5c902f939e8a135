// The tracker's page in Chromium, with two users. Each view is checked with axe-core at two widths, and its screenshots go to
// screenshots/.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdtemp, readFile, rm } from "node:fs/promises";
import { createRequire } from "node:module";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { violationsOf } from "./accessibility.js";
import { freePorts, launch, openPage, programs, root, startBerth, until } from "./harness.js";

const TRACKER = join(root, "deploy/local/examples/tracker");
const SIZES = { phone: { width: 375, height: 740 }, desktop: { width: 1180, height: 680 } };
const stops = [];
let browser, berth, site, ann, bob;

before(async () => {
  const [port] = await freePorts(1);
  site = `http://127.0.0.1:${port}`;
  const folder = await mkdtemp(join(tmpdir(), "berth-tracker-"));
  stops.push(() => rm(folder, { recursive: true }));
  const vite = await import(createRequire(join(TRACKER, "package.json")).resolve("vite"));
  const options = { root: TRACKER, logLevel: "warn", build: { outDir: folder, emptyOutDir: true } };
  // The gateway needs the provider's keys, and the page needs the gateway's address.
  stops.unshift((await vite.preview({ ...options, preview: { port, strictPort: true } })).close);
  const config = (await readFile(join(TRACKER, "tracker.toml"), "utf8")).replaceAll("http://127.0.0.1:5173", site);
  berth = await startBerth({ config, args: ["--scripts", "--cors-origin", site] });
  stops.unshift(berth.stop);
  await until("the deployment", () => execFileSync(join(programs, "berth"), ["deploy", join(TRACKER, "kinds"), "--url", berth.admin]));
  process.env.VITE_BERTH_URL = berth.url;
  await vite.build(options);
  browser = await launch();
  stops.unshift(() => browser.close());
});

after(async () => {
  for (const stop of stops) await stop();
});

async function signIn(name) {
  const { page, problems } = await openPage(browser, { viewport: SIZES.desktop });
  await page.goto(site);
  const field = (label) => page.getByLabel(label, { exact: true });
  const press = (name) => page.getByRole("button", { name, exact: true }).first().click();
  const user = {
    page,
    problems,
    field,
    press,
    follow: (name) => page.getByRole("link", { name }).first().click(),
    sees: (text) => page.getByText(text).first().waitFor(),
    lists: (texts) => until(`${texts}`, async () => String(await field("Issues").getByRole("link").allTextContents()) === String(texts)),
    async submit(button, values) {
      for (const [label, text] of Object.entries(values)) await field(label).fill(text);
      await press(button);
    },
  };
  await user.submit("Sign in", { "Your name": name });
  return user;
}

/** Submits a form, and waits until its command has succeeded, which empties it. */
async function run(user, button, values) {
  await user.submit(button, values);
  await until(button, async () => (await user.field(Object.keys(values)[0]).inputValue()) === "");
}

async function inspect({ page }, name) {
  for (const [device, size] of Object.entries(SIZES)) {
    await page.setViewportSize(size);
    await page.screenshot({ path: join(root, `gateway/console/tests/screenshots/tracker-${name}-${device}.png`) });
    assert.deepEqual(await violationsOf(page), [], `${name}, ${device}`);
    assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), `${name} is wider than a ${device}`);
  }
}

test("a founder invites a second user", async () => {
  [ann, bob] = [await signIn("Ann"), await signIn("bob")];
  await run(ann, "Found it", { Name: "Acme", "Short name": "acme" });
  await bob.submit("Found it", { Name: "Mine", "Short name": "acme" });
  await bob.sees("That short name is taken.");
  await ann.follow("Acme");
  await run(ann, "Add", { Project: "Engineering", Key: "ENG" });
  await run(ann, "Invite", { Address: "Bob@example.com" });
  await bob.sees("You are invited to acme");
  await inspect(bob, "home");
  await bob.press("Accept");
  await bob.follow("Acme");
  await run(bob, "Rename", { "Your full name": "Bob" });
  await ann.sees("2 of 3 seats are taken, and 20 credits are left.");
  assert.equal(await bob.page.getByText("Administration").count(), 0);
});

test("both open, assign, discuss and search issues", async () => {
  const titles = ["Login fails in Safari", "Export issues as CSV", "Safari cuts off the menu", "Show <b> as text"];
  for (const [place, title] of titles.entries()) await run([ann, bob][place % 2], "Open", { Title: title });
  await ann.sees("16 credits");
  await bob.lists(titles.toReversed());
  await ann.follow(titles[0]);
  await ann.field("Assignee").selectOption("Bob");
  await ann.field("Status").selectOption("doing");
  await run(ann, "Add label", { Label: "bug" });
  await bob.field("Issues").getByText("Bob").waitFor();
  await run(bob, "Rename", { "Your full name": "Robert" });
  await bob.field("Issues").getByText("Robert").waitFor();
  await bob.field("Search").fill("safari");
  await bob.lists([titles[0], titles[2]]);
  await bob.press("bug");
  await bob.lists([titles[0]]);
  await bob.follow(titles[0]);
  await run(bob, "Comment", { "Your comment": "It needs third-party cookies." });
  await ann.sees("Robert It needs third-party cookies.");
  await inspect(ann, "issue");
  await ann.follow("Acme");
  await ann.sees("ENG-4");
  await inspect(ann, "issues");
});

test("a removed member loses the page, and can be invited back", async () => {
  await ann.press("Leave");
  await ann.sees("An organization needs an admin.");
  await ann.press("Remove");
  await bob.sees("you are not a member");
  await run(ann, "Invite", { Address: "bob@example.com" });
  await bob.follow("Tracker");
  await bob.press("Accept");
  await bob.follow("Acme");
  await bob.sees("ENG-4");
});

test("the tracker's types are those of its kinds", async () => {
  const generated = execFileSync(join(programs, "berth"), ["types", "--kinds", join(TRACKER, "kinds")], { encoding: "utf8" });
  assert.equal(await readFile(join(TRACKER, "src/kinds.d.ts"), "utf8"), generated, "write kinds.d.ts again, as the README says");
});

test("an erased organization disappears for both", async () => {
  await bob.follow("Tracker");
  await bob.sees("Acme");
  await ann.page.getByText("Erase the organization").click();
  await ann.press("Erase all its data");
  await ann.sees("Nothing here");
  await bob.page.getByRole("listitem").waitFor({ state: "detached" });
  assert.deepEqual([...ann.problems, ...bob.problems], []);
});
