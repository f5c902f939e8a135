// All kinds together, in random orders.

import { explore, test } from "berth/test";
import type { Entities } from "berth/test";
import cart from "./cart.ts";
import customer from "./customer.ts";
import order from "./order.ts";
import product from "./product.ts";

/** Whether orders hold no more of any product than staff have put into stock. */
function isCovered(shop: Entities): boolean {
  const orders = shop.all(order).filter(([, { status }]) => ["placed", "charging", "paid"].includes(status));
  return shop.all(product).every(([id]) => {
    const sold = orders.reduce((sum, [, { items }]) => sum + (items[id] ?? 0), 0);
    const restocks = shop.accepted(product, "restock").filter(([restocked]) => restocked === id);
    return sold <= restocks.reduce((sum, [, { quantity }]) => sum + quantity, 0);
  });
}

test("stock is never oversold", () => {
  explore([customer, product, cart, order])
    .user("ann")
    .example("register", { email: "ann@example.com" })
    .response("refunded", 200, { status: "refunded" })
    // The daily delivery would add stock that no client has sent.
    .ids(product, ["cup", "pot"])
    .invariant("stock is never oversold", isCovered)
    .sequences(32)
    .run();
});
