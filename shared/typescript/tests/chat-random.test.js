// A seeded user writes in a chat while connections are cut, tokens fail, users change and kinds are deployed. The seed fixes what
// happens, but not its timing. BERTH_SEED runs one seed. chat-random-tabs.test.js adds reloads, which need a browser.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { useCreate, useEntity, useFailed, usePages, useQuery, useTotals } from "../src/react.js";
import { POST, ROOM, SHORT_TEXTS, postsOf, startClub } from "./client-club.js";
import { mount } from "./client-mount.js";
import { seeded } from "./client-servers.js";
import { signedToken } from "./client-world.js";
import { full, until } from "../../../loadtests/scenarios/javascript/harness.js";

const SEEDS = process.env.BERTH_SEED ? [Number(process.env.BERTH_SEED)] : Array.from({ length: full ? 24 : 2 }, (_, index) => index + 1);
const [STEPS, PAGE] = [90, 10];
const TOKENS = { ann: signedToken("ann"), bob: signedToken("bob") };
let club;
before(async () => (club = await startClub()));
after(() => club?.stop());

/** Only pages with an even seed name their user. */
async function openPage(context, seed) {
  const [room, network] = [await club.room(25), await club.network(context, 10)];
  const session = { user: "ann", tenure: 0, token: "works" };
  const token = () => {
    if (session.token === "throws") throw new Error("no provider");
    return session.token === "works" ? TOKENS[session.user] : undefined;
  };
  const isNamed = seed % 2 === 0;
  const berth = club.as("", { url: network.url, token, ...(isNamed && { user: () => session.user }) });
  context.after(berth.close);
  const optimistic = (rows, { id, command, body }) => (command === "write" ? [{ id, state: { text: body.text } }, ...rows] : rows);
  const page = mount(context, () => ({
    tenure: session.tenure,
    count: useEntity(berth.entity(ROOM, room.id)).state?.count,
    total: useTotals(berth, POST, { where: [["@parent", "eq", room.id]] }).data?.groups[0].count,
    highest: useQuery(berth, POST, postsOf(room.id, 1, "-number")).data?.entities[0].state.number,
    list: usePages(berth, POST, postsOf(room.id, PAGE), { optimistic }),
    write: useCreate(berth, POST, "write"),
    failed: useFailed(berth),
  }));
  await page.shows("the list", ({ list }) => list.rows.length === PAGE);
  // Any call makes the client ask who the user is.
  const notice = () => void berth.kinds({ deadlineMs: 1 }).catch(() => {});
  return { room, network, session, berth, page, isNamed, notice, runs: [], deployment: Promise.resolve() };
}

function actionsOf(world, random) {
  const { room, network, session, page, runs, notice } = world;
  const write = (length) => () => {
    const isAnonymous = session.token === "missing" && !world.isNamed;
    const run = { ...session, isAnonymous, length, text: `${session.tenure} ${runs.length} `.padEnd(length, "x") };
    runs.push(run);
    void page.now().write.run({ text: run.text }, { prefix: room.prefix }).then((outcome) => (run.outcome = outcome));
  };
  const heal = () => [network.setOffline(false), (session.token = "works")];
  const loseAnswers = async () => {
    network.isDeaf = true;
    write(10)();
    await sleep(100);
    network.cut();
    network.isDeaf = false;
  };
  const lift = async (share) => {
    const posts = await room.stored();
    await room.lift(posts[Math.floor(share * posts.length)].id, 1000 + posts.length);
  };
  const changeUser = () => notice(Object.assign(session, { user: session.user === "ann" ? "bob" : "ann", tenure: session.tenure + 1, token: "works" }));
  const deploy = (change) => void (world.deployment = world.deployment.then(() => club.deploy(change)));
  return [
    [26, write(10)],
    [4, write(200)],
    [4, write(9001)],
    [8, () => room.write()],
    [6, () => lift(random())],
    [5, () => page.now().list.loadMore()],
    [4, network.cut],
    [3, loseAnswers],
    [3, () => network.setOffline(true)],
    [3, () => notice((session.token = random() < 0.5 ? "throws" : "missing"))],
    [2, changeUser],
    [2, () => deploy(random() < 0.5 ? SHORT_TEXTS : undefined)],
    [16, heal],
    [4, () => [heal(), sleep(1500)].at(-1)],
  ].flatMap(([weight, action]) => Array(weight).fill(action));
}

function checkRuns({ runs, session, page }, stored) {
  const places = new Map(stored.map(({ state }) => [state.text, state]));
  const own = stored.filter(({ state }) => state.by !== "jwt:cy");
  assert.equal(new Set(own.map(({ state }) => state.text)).size, own.length, "a command has had two effects");
  const last = new Map();
  for (const { text, user, tenure, length, isAnonymous, outcome } of runs) {
    const [state, name] = [places.get(text), `run ${text.slice(0, 8)}: ${outcome.error?.message}`];
    if (state) assert.ok(state.by === `jwt:${user}` && !isAnonymous && state.number > (last.get(tenure) ?? 0), `${name} has another user or place`);
    if (state) last.set(tenure, state.number);
    if (outcome.error?.name !== "UnknownOutcomeError") assert.equal(state !== undefined, outcome.ok, name);
    if (tenure !== session.tenure) continue;
    if (length === 10 && !isAnonymous) assert.ok(outcome.ok, name);
    assert.equal(page.now().failed.some(({ body }) => body.text === text), !outcome.ok, `${name} is listed wrongly`);
  }
}

function checkRenders({ page, isNamed }) {
  for (const [index, { tenure, count, total, highest, list, failed }] of page.all.entries()) {
    const texts = list.rows.map(({ state }) => state.text).filter((text) => text !== "earlier");
    assert.ok(new Set(texts).size === texts.length && new Set(list.rows.map(({ key }) => key)).size === list.rows.length, "a row is doubled");
    const input = [...list.rows.filter((row) => row.optimistic).map(({ state }) => state.text), ...failed.map(({ body }) => body.text)];
    assert.ok(input.every((text) => text.startsWith(`${tenure} `)), "another user's input is shown");
    const earlier = page.all[index - 1];
    const isSameUser = earlier?.tenure === tenure;
    if (isNamed && isSameUser && earlier.list.rows.length > 0) assert.ok(list.rows.length > 0, "the list has emptied");
    const numbers = new Set([count, total, highest].filter((number) => number !== undefined));
    assert.ok(numbers.size <= 1, `render ${index} has half a command: ${[count, total, highest]}`);
    const keys = new Set(list.rows.map(({ key }) => key));
    const gone = isSameUser && keys.size > 0 ? earlier.list.rows.filter((row) => !row.optimistic && !keys.has(row.key)) : [];
    // A user who was away gets as many rows as before, counted from the newest.
    if (isNamed || earlier?.list.loading === false) assert.deepEqual(gone, [], `render ${index} has lost rows`);
  }
}

for (const seed of SEEDS) {
  test(`a page keeps its promises with the seed ${seed}`, async (context) => {
    const [world, random] = [await openPage(context, seed), seeded(seed * 7919)];
    const [{ room, network, session, berth, page, runs }, actions] = [world, actionsOf(world, random)];
    for (let step = 0; step < STEPS; step += 1) {
      await actions[Math.floor(random() * actions.length)]();
      await sleep(random() * 60);
    }
    network.setOffline(false);
    session.token = "works";
    await world.deployment;
    await until("all outcomes", () => runs.every(({ outcome }) => outcome));
    const fresh = await room.stored("-place");
    const isFresh = (rows) => JSON.stringify(rows.map(({ key, ...row }) => row)) === JSON.stringify(fresh);
    await page.shows("the fresh rows", ({ list, count }) => (list.hasMore ? list.loadMore() : isFresh(list.rows) && count === fresh.length));
    assert.equal(berth.unsent, 0);
    checkRuns(world, fresh);
    checkRenders(world);
    context.diagnostic(`${runs.length} runs, ${runs.filter(({ outcome }) => outcome.ok).length} accepted, ${page.all.length} renders`);
  });
}
