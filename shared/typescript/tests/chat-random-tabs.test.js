// Seeded users write in two tabs of Chromium, which are reloaded and closed while connections are cut and tokens fail.
// The seed fixes what happens, but not its timing. BERTH_SEED runs one seed.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { openProfile, serveChat } from "./chat/tabs.js";
import { startClub } from "./client-club.js";
import { seeded } from "./client-servers.js";
import { signedToken } from "./client-world.js";
import { full, launch, until } from "../../../loadtests/scenarios/javascript/harness.js";

const SEEDS = process.env.BERTH_SEED ? [Number(process.env.BERTH_SEED)] : Array.from({ length: full ? 12 : 2 }, (_, index) => index + 1);
const STEPS = 70;
let site, club, browser;
before(async () => {
  site = await serveChat();
  [club, browser] = await Promise.all([startClub({ origin: site.url }), launch()]);
});
after(() => Promise.all([site?.stop(), browser?.close(), club?.stop()]));

/** A seat has a tab, its user, and the texts that were written since its page was loaded. */
async function begin(world, seat, user) {
  const tab = await (seat.tab ? seat.tab.load({ user }) : world.openTab({ user }));
  world.visits.push(Object.assign(seat, { tab, user, texts: [] }).texts);
  return seat;
}

/** Checks what a page has shown. Unless it `isAbrupt`, its texts must survive from now on. */
async function end(world, { tab, user, texts }, isAbrupt) {
  for (const { rows, failed } of await tab.page.evaluate("renders")) {
    const input = [...rows.filter(({ isOptimistic }) => isOptimistic), ...failed];
    assert.ok(input.every(({ text }) => text.startsWith(user)), "another user's input is shown");
    assert.equal(new Set(rows.map(({ text }) => text)).size, rows.length, "a row is doubled");
  }
  if (isAbrupt || world.storage !== "sound") return;

  await until("each text to be stored or sent", async () => {
    const known = [...(await tab.records()).map(({ body }) => JSON.parse(body)), ...(await world.posts())];
    return texts.every((text) => known.some((each) => each.text === text));
  });
  world.promised.push(...texts);
}

function write(world, seat) {
  seat.texts.push(`${seat.user} ${world.visits.flat().length}`);
  return seat.tab.write(seat.texts.at(-1));
}

function actionsOf(world, random) {
  const { network } = world;
  const replace = (closes, changesUser) => async (seat) => {
    await end(world, seat, random() < 0.2);
    // The page then ends while this one is being stored or sent.
    if (random() < 0.5) await write(world, seat);
    if (closes) seat.tab = void (await seat.tab.page.close());
    await begin(world, seat, changesUser && seat.user === "ann" ? "bob" : "ann");
  };
  const heal = ({ tab }) => {
    if (network.isDeaf) network.cut();
    network.setOffline((network.isDeaf = false));
    return tab.set({ throws: false });
  };
  return [
    [40, (seat) => write(world, seat)],
    [3, ({ tab, user }) => tab.write(`${user} ${random()} `.padEnd(9001, "x"))],
    [9, replace(false, false)],
    [3, replace(false, true)],
    [3, replace(true, false)],
    [2, replace(true, true)],
    [4, network.cut],
    [5, () => (network.isDeaf = true)],
    [5, () => network.setOffline(true)],
    [3, ({ tab }) => tab.set({ throws: true })],
    [12, heal],
    [4, (seat) => heal(seat).then(() => sleep(1500))],
  ].flatMap(([weight, action]) => Array(weight).fill(action));
}

/** Gives each user a tab, and waits until all is sent. */
async function settle(world, seats) {
  for (const seat of seats) await write(world, seat);
  world.promised.push(...seats.flatMap(({ texts }) => texts));
  for (const user of ["ann", "bob"]) if (seats.every((seat) => seat.user !== user)) seats.push(await begin(world, {}, user));

  world.network.cut();
  world.network.setOffline((world.network.isDeaf = false));
  for (const { tab, user } of seats) await tab.set({ throws: false, token: signedToken(user) });

  for (const { tab } of seats) await until("all outcomes", () => tab.page.evaluate("berth.unsent === 0"));
  // A text that is too long stays listed if an attempt of it was lost.
  const isDone = async () => (await seats[0].tab.records()).every(({ body }) => body.length > 9000);
  if (world.storage === "sound") await until("an empty outbox", isDone);
  for (const seat of seats) await end(world, seat, true);
}

for (const [seed, storage] of [...SEEDS.map((each) => [each, "sound"]), [SEEDS[0], "full"], [SEEDS[0], "forbidden"]]) {
  test(`two tabs keep their promises with ${storage} storage and the seed ${seed}`, async (context) => {
    const world = { ...(await openProfile(context, { browser, site, club }, storage)), storage, visits: [], promised: [] };
    const [seats, random] = [[await begin(world, {}, "ann"), await begin(world, {}, "ann")], seeded(seed * 7919)];
    const actions = actionsOf(world, random);

    for (let step = 0; step < STEPS; step += 1) {
      await actions[Math.floor(random() * actions.length)](seats[Math.floor(random() * 2)]);
      await sleep(random() * 60);
    }
    await settle(world, seats);

    const posts = await world.posts();
    const texts = posts.map(({ text }) => text);
    assert.equal(new Set(texts).size, texts.length, "a command has had two effects");
    assert.deepEqual(posts.filter(({ by, text }) => by !== `jwt:${text.slice(0, 3)}`), [], "another user has sent these");
    assert.deepEqual(world.promised.filter((text) => !texts.includes(text)), [], "these are lost");
    for (const own of world.visits) assert.deepEqual(texts.filter((text) => own.includes(text)), own.filter((text) => texts.includes(text)));
    assert.equal(world.warnings.length > 0, storage !== "sound", String(world.warnings));
    context.diagnostic(`${world.visits.length} pages, ${texts.length} of ${world.visits.flat().length} texts. ${world.warnings[0] ?? ""}`);
  });
}
