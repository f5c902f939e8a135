import { explore, scenario, test } from "berth/test";
import { withArkType, withValibot, withZod } from "./orders.ts";

test("a default reaches decide, and a refinement refuses", () => {
  scenario(withZod)
    .when("add", { name: " Tea " })
    .thenState({ items: [{ name: "Tea", count: 1 }] });
  scenario(withValibot).when("add", { name: "ivory" }).thenInvalid("/name");
  // @ts-expect-error: the body has no such field
  scenario(withArkType).when("add", { nmae: "tea" }).thenInvalid("/name");
});

test("random bodies come from the schemas", () => {
  explore([withZod, withValibot, withArkType])
    .example("zod/add", { name: "tea" })
    .exempt("zod/forward")
    .invariant("counts are filled in", (all) =>
      all.all(withZod).every(([, { items }]) => items.every((it) => "count" in it)),
    )
    .sequences(3)
    .steps(40)
    .run();
});
