import { scenario, test } from "berth/test";
import { CASES, giver } from "./relatives.ts";

test("the body of a run is what zod makes of it, whether zod runs or not", () => {
  for (const [number, [schema, ...bodies]] of CASES.entries()) {
    for (const [body, isJudged] of bodies) {
      const { success, data } = schema.safeParse(body);
      const steps = scenario(giver).when("give", { number, json: JSON.stringify(body) });
      if (success) steps.thenReply([JSON.stringify(data), isJudged]);
      else steps.thenRejected("invalid-message");
    }
  }
});
