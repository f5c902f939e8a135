import { scenario, test } from "berth/test";
import { defaults } from "./defaults.ts";

test("each command gets its own copy of a library's defaults", () => {
  for (const name of ["ann", "bob"]) {
    scenario(defaults).when("add", { name, caught: null as never }).thenReply([1, 1, 1, 1, 1]);
    scenario(defaults).when("note", { name }).thenReply(1);
  }
});
