import { scenario, test } from "berth/test";
import { REFINED, dated, joined, noted, refined } from "./results.ts";

test("a result may be what its schema has produced", () => {
  scenario(dated)
    .when("keep", { at: "1970-01-01T00:00:01Z" })
    .thenState({ last: { at: 1000 } });
  scenario(noted).when("keep", {}).thenState({ last: {} });
  scenario(joined)
    .when("keep", { both: { a: 1, b: 2 } })
    .thenState({ last: { both: { a: 1, b: 2 } } });
});

test("a state that breaks a refinement fails its command", () => {
  for (const [number, [, fitting, breaking, message]] of REFINED.entries()) {
    const steps = scenario(refined[number]!).when("keep", { last: fitting });
    let failure = "";
    try {
      steps.when("keep", { last: breaking });
    } catch (error) {
      failure = String(error);
    }
    if (!failure.includes(message)) throw new Error(`schema ${number} gives "${failure}" instead of "${message}"`);
  }
});
