import { scenario, test } from "berth/test";
import ids from "./ids.ts";

test("a package's counter fails no later command", () => {
  scenario(ids).when("make").when("make").thenAccepted();
});
