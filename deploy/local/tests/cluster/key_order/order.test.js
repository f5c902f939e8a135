import { equal, explore, scenario, test, world } from "berth/test";
import { line, order } from "./order.js";

const m = { z: 1, a: [{ y: 2, b: 3 }] };
const json = JSON.stringify(m);
const result = { response: { status: 200, body: m } };
const PATHS = ["body", "run", "read", "row", "answer", "tag", "fields", "result", "timer"];
const everywhere = Object.fromEntries(PATHS.map((path) => [path, json]));

test("a scenario keeps the order", () => {
  const { state } = scenario(order)
    .when("go", { m })
    .whenAnswered("told", { accepted: m })
    .whenCallEnds("ended", result)
    .whenTimePasses(100);
  equal([state.seen, JSON.stringify(state.m)], [everywhere, json]);
});

test("given values keep it", () => {
  const given = scenario(order).given([{ type: "noted", data: { m } }]);
  const stored = scenario(order).givenState({ seen: {}, m, due: null });
  equal([JSON.stringify(given.state.m), JSON.stringify(stored.state.m)], [json, json]);
});

test("a world keeps it", () => {
  const { entities } = world()
    .when("order/a", "go", { m })
    .whenAllMessagesArrive()
    .whenCallEnds("order/a", "ended", result)
    .whenTimerRings("order/a");
  equal(entities.get(order, "a").seen, everywhere);
  const values = [entities.get(line, "a/1").m, entities.accepted(order, "go")[0][1].m];
  equal(JSON.stringify(values), JSON.stringify([m, m]));
});

test("two orders of equal bodies stay apart", () => {
  const { entities } = world()
    .when("order/a", "go", { m: { z: 1, a: 2 } })
    .when("order/b", "go", { m: { a: 2, z: 1 } });
  equal([entities.get(order, "a").seen.body, entities.get(order, "b").seen.body], ['{"z":1,"a":2}', '{"a":2,"z":1}']);
});

test("a random test keeps it in given commands and responses", () => {
  const isKept = (state) => [JSON.stringify(state.m), ...Object.values(state.seen)].every((seen) => seen === json);
  explore(order)
    .given("order/test", "go", { m })
    .response("ended", 200, m)
    .without("go")
    .invariant("the order is kept", isKept)
    .sequences(8)
    .steps(8)
    .run();
});

test("a failure prints an example as it was written", () => {
  let report = "";
  try {
    explore(order)
      .example("go", { m })
      .invariant("the example has not arrived", (state) => state.seen.body !== json)
      .run();
  } catch (error) {
    report = error.message;
  }
  equal(report.includes(`"go", {"m":${json}})`), true);
});
