import { scenario, start, test } from "berth/test";
import seat from "./seat.ts";

test("a seat has one guest", () => {
  scenario(seat)
    .when("hold", { guest: "ann" })
    .thenEvents([{ type: "held", data: { guest: "ann", until: start + 20_000 } }])
    .when("hold", { guest: "bob" })
    .thenRejected("taken")
    .when("buy", { guest: "ann" })
    .thenState({ status: "sold", guest: "ann", until: null });
});

test("a hold expires", () => {
  scenario(seat)
    .when("hold", { guest: "ann" })
    .whenTimePasses(20_000)
    .thenEvents([{ type: "expired" }])
    .when("buy", { guest: "ann" })
    .thenRejected("not-held");

  // It also ends on time if its timer is late.
  scenario(seat)
    .given([{ type: "held", data: { guest: "ann", until: start } }])
    .when("buy", { guest: "ann" })
    .thenRejected("not-held");
});
