// Watches without hooks, while a rollback takes their kind away.

import assert from "node:assert/strict";
import { test } from "node:test";
import { startClub } from "./client-club.js";
import { until } from "../../../loadtests/scenarios/javascript/harness.js";

const NOTICE = `kind({
  name: "club.notice",
  state: t.object({ count: t.integer() }),
  initial: { count: 0 },
  access: [allow.run(["raise"], "new", OF_CLUB), allow.run(["raise"], OF_CLUB), allow.read(OF_CLUB)],
  shownState: ["count"],
  indexes: [{ on: ["@parent", "count"] }],
  commands: { raise: empty },
  events: { raised: empty },
  decide: { raise: () => ({ events: [{ type: "raised" }] }) },
  evolve: { raised: ({ count }) => ({ count: count + 1 }) },
});
`;
const WITH_NOTICES = ["kind({", `${NOTICE}kind({`];

test("watches of a kind that is rolled back go on when it returns", async (context) => {
  const club = await startClub();
  context.after(club.stop);
  await club.deploy(WITH_NOTICES);
  const raise = () => until("a notice", async () => (await club.as("bob").entity("club.notice", "c/1").raise()).ok);
  await raise();
  const query = { where: [["@parent", "eq", "c"]], order: "count", states: true };
  const heard = [true, false].flatMap((socket) => {
    const [berth, entity, list] = [club.as("ann", { socket }), {}, {}];
    const listeners = (into) => ({ onStatus: (isLive) => (into.isLive = isLive), onError: (error) => (into.error = error) });
    berth.entity("club.notice", "c/1").watch(({ state }) => (entity.count = state?.count), listeners(entity));
    berth.watchQuery("club.notice", query, ({ entities }) => (list.count = entities[0]?.state.count), listeners(list));
    return [entity, list];
  });
  await until("the first states", () => heard.every(({ count, isLive }) => count === 1 && isLive));
  await club.rollBack();
  await until("the interruptions", () => heard.every(({ isLive }) => !isLive));
  await club.deploy(WITH_NOTICES, "--accept", "club.notice");
  await raise();
  await until("the second states", () => heard.every(({ count, error }) => count === 2 || error));
  assert.deepEqual(heard, Array(4).fill({ isLive: true, count: 2 }));
});
