// A product with its price and its stock. Everybody reads it, staff change it, and orders reserve it.

import { allow, kind, reject, t } from "berth";
import { STAFF } from "./shared.ts";

const COUNT_MAX = 2 ** 32 - 1;
const count = t.integer({ minimum: 0, maximum: COUNT_MAX });
const description = { name: t.string(), cents: count, tags: t.array(t.string()) };

export default kind({
  name: "product",
  state: t.object({ ...description, stock: count }),
  initial: { name: "", cents: 0, tags: [], stock: 0 },
  access: [allow.read("anyone"), allow.run(["describe", "restock"], STAFF)],
  shownState: ["name", "cents", "tags", "stock"],
  indexes: [{ on: ["tags[]", "cents"], with: ["name"] }],
  commands: {
    describe: t.object(description, { description: "Adds a product, or changes its name, price and tags. For staff." }),
    restock: t.object({ quantity: count }, { description: "Adds to the stock of a product. For staff." }),
    reserve: t.object({ quantity: count }),
  },
  internal: ["reserve"],
  events: { described: t.object(description), counted: count },
  // What a reservation costs, so that an order takes no price from its customer.
  reply: t.integer(),
  rejections: ["too-many-tags", "no-name", "out-of-stock"],

  decide: {
    describe(_, data) {
      if (data.tags.length > 20) return reject("too-many-tags", "use up to 20");
      return { events: [{ type: "described", data }], reply: 0 };
    },
    restock({ name, stock }, { quantity }) {
      if (name === "") return reject("no-name", "describe it first");
      return { events: [{ type: "counted", data: Math.min(stock + quantity, COUNT_MAX) }], reply: 0 };
    },
    reserve({ stock, cents }, { quantity }) {
      if (quantity > stock) return reject("out-of-stock", "there are not that many in stock");
      return { events: [{ type: "counted", data: stock - quantity }], reply: quantity * cents };
    },
  },

  evolve: {
    described: ({ stock }, described) => ({ ...described, stock }),
    counted: (product, stock) => ({ ...product, stock }),
  },
});
