// The tracker's page in Chromium, with three users. Each view is checked with axe-core at two widths, and its screenshots go to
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
const SIZES = { phone: { width: 375, height: 740 }, desktop: { width: 1280, height: 760 } };
const stops = [];
let browser, berth, site, ann, bob, cy;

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

const shows = (locator, texts) => until(`${texts}`, async () => String(await locator.allTextContents()) === String(texts));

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
    card: (title) => page.locator("[data-card]", { hasText: title }),
    cursor: (name) => page.locator(".cursor", { has: page.locator("b", { hasText: name }) }),
    lists: (column, texts) => shows(field(column).getByRole("link"), texts),
    reads: (texts) => shows(field("Comments").locator("p span"), texts),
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

/** Moves the pointer to a point of an element, given in shares of its size. */
async function pointAt({ page }, locator, x = 0.5, y = 0.5) {
  const box = await locator.boundingBox();
  await page.mouse.move(box.x + x * box.width, box.y + y * box.height, { steps: 4 });
}

/** Picks a card up, and holds it over that point. */
async function carry(user, title, ...point) {
  await pointAt(user, user.card(title), 0.6, 0.8);
  await user.page.mouse.down();
  await pointAt(user, ...point);
}

const columnOf = ({ page }, status) => page.locator(`[data-status=${status}]`);

async function inspect({ page }, name) {
  for (const [device, size] of Object.entries(SIZES)) {
    await page.setViewportSize(size);
    await page.evaluate(() => Promise.allSettled([document.fonts.ready, ...document.getAnimations().map(({ finished }) => finished)]));
    await page.screenshot({ path: join(root, `loadtests/scenarios/javascript/screenshots/tracker-${name}-${device}.png`) });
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

const [LOGIN, EXPORT, MENU, MARKUP, DARK, SLOW, MAIL] = [
  "Login fails in Safari",
  "Export issues as CSV",
  "Safari cuts off the menu",
  "Show <b> as text",
  "Add a dark theme",
  "Search is slow on long titles",
  "Send a weekly summary",
];

test("both open, assign and search issues", async () => {
  const titles = [LOGIN, EXPORT, MENU, MARKUP, DARK, SLOW, MAIL];
  for (const [place, title] of titles.entries()) await run([ann, bob][place % 2], "Open", { Title: title });
  await ann.sees("13 credits");
  await bob.lists("To do", titles.toReversed());
  for (const [title, assignee, status, label] of [[DARK, "ann", "done", "design"], [EXPORT, "ann", "todo", "feature"], [LOGIN, "Bob", "doing", "bug"]]) {
    await ann.follow(title);
    await ann.page.getByRole("heading", { name: title }).waitFor();
    await ann.field("Assignee").selectOption(assignee);
    await ann.field("Status").selectOption(status);
    await run(ann, "Add label", { Label: label });
  }
  await bob.card(LOGIN).getByRole("img", { name: "Bob" }).waitFor();
  await run(bob, "Rename", { "Your full name": "Robert" });
  await bob.card(LOGIN).getByRole("img", { name: "Robert" }).waitFor();
  await bob.page.evaluate(() => {
    const count = () => (window.fewest = Math.min(window.fewest ?? Infinity, document.querySelectorAll("[data-card]").length));
    new MutationObserver(count).observe(document.body, { childList: true, subtree: true });
  });
  await bob.field("Search").fill("safari");
  await bob.lists("Board", [MENU, LOGIN]);
  assert.equal(await bob.page.evaluate(() => window.fewest), 2, "the board has emptied during the search");
  await bob.press("bug");
  await bob.lists("Board", [LOGIN]);
  await bob.press("bug ×");
  await bob.field("Search").fill("");
  await bob.lists("Done", [DARK]);
});

test("older comments load on request, and all stay live", async () => {
  const texts = [
    "It began with the last release.",
    "Only in private windows?",
    "No, in all of them.",
    "It needs third-party cookies.",
    "Then the token should go into a header.",
    "I have a fix, and will test it today.",
    "Good. I will tell support.",
  ];
  await bob.follow(LOGIN);
  for (const [place, text] of texts.entries()) {
    await run([ann, bob][place % 2], "Comment", { "Your comment": text });
    await [bob, ann][place % 2].sees(text);
  }
  await ann.reads(texts.toReversed());
  await bob.follow("Close");
  await bob.follow(LOGIN);
  await bob.reads(texts.slice(2).toReversed());
  await bob.press("Show older comments");
  await bob.reads(texts.toReversed());
  await run(ann, "Comment", { "Your comment": "Oops" });
  await bob.reads(["Oops", ...texts.toReversed()]);
  await ann.press("Retract");
  await bob.reads(texts.toReversed());
  assert.equal(await bob.page.getByText("Show older comments").count(), 0);
});

test("members see who is online, and each other's cursors and drops", async () => {
  await ann.follow("Close");
  await run(ann, "Rename", { "Your full name": "Ann" });
  await run(ann, "Invite", { Address: "cy@example.com" });
  await ann.sees("2 online");
  cy = await signIn("cy");
  await cy.press("Accept");
  await cy.follow("Acme");
  await run(cy, "Rename", { "Your full name": "Cynthia" });
  await ann.field("Online").getByRole("img", { name: "Cynthia" }).waitFor();

  // Windows differ in width, and a cursor stays over the same card.
  await cy.page.setViewportSize({ width: 1100, height: 760 });
  await pointAt(cy, cy.card(DARK), 0.55, 0.7);
  await until("her cursor over the card", async () => {
    const [cursor, card] = [await ann.cursor("Cynthia").boundingBox(), await ann.card(DARK).boundingBox()];
    return Math.abs(cursor.x - card.x - 0.55 * card.width) < 10 && Math.abs(cursor.y - card.y - 0.7 * card.height) < 10;
  });

  await carry(ann, MARKUP, ann.card(DARK), 0.5, 0.9);
  await bob.cursor("Ann").getByText(MARKUP).waitFor();
  await bob.lists("Done", [DARK]);
  await ann.page.mouse.up();
  for (const user of [ann, bob, cy]) await user.lists("Done", [DARK, MARKUP]);
  await bob.cursor("Ann").getByText(MARKUP).waitFor({ state: "detached" });
  await carry(ann, SLOW, ann.card(LOGIN), 0.5, 0.1);
  await ann.page.mouse.up();
  await bob.lists("In progress", [SLOW, LOGIN]);

  await ann.follow(LOGIN);
  await carry(bob, MENU, columnOf(bob, "doing"), 0.55, 0.56);
  await ann.cursor("Robert").getByText(MENU).waitFor();
  await ann.sees("Show older comments");
  await ann.page.mouse.move(0, 0);
  await inspect(ann, "board");
  await pointAt(bob, bob.card(LOGIN), 0.5, 0.1);
  await bob.page.mouse.up();
  for (const user of [ann, bob, cy]) await user.lists("In progress", [SLOW, MENU, LOGIN]);
  await bob.page.reload();
  await bob.lists("Board", [MAIL, EXPORT, SLOW, MENU, LOGIN, DARK, MARKUP]);

  await cy.press("Leave");
  await ann.sees("2 online");
  await ann.follow("Close");
  await inspect(ann, "team");
});

test("a removed member loses the page, and can be invited back", async () => {
  await ann.press("Leave");
  await ann.sees("An organization needs an admin.");
  await ann.press("Remove");
  await bob.sees("you are not a member");
  await ann.sees("1 online");
  await run(ann, "Invite", { Address: "bob@example.com" });
  await bob.follow("Tracker");
  await bob.press("Accept");
  await bob.follow("Acme");
  await bob.sees("ENG-4");
});

test("a comment survives an outage and a reload", async () => {
  await bob.follow(DARK);
  await run(bob, "Comment", { "Your comment": "Before" });
  await ann.follow(DARK);
  await ann.reads(["Before"]);

  await berth.gateway.kill();
  await run(bob, "Comment", { "Your comment": "From a tunnel" });
  await bob.sees("From a tunnel");
  await bob.page.reload();
  berth.gateway.start();
  for (const user of [ann, bob]) await user.reads(["From a tunnel", "Before"]);
  await ann.follow("Close");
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
  assert.deepEqual([ann, bob, cy].flatMap(({ problems }) => problems), []);
});
