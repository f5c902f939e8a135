// A customer's cart, with the same id. It deletes itself when it has not changed for a while.

import { allow, kind, reject, t } from "berth";
import { settings } from "./settings.ts";
import { isPlain, items, nothing, quantity } from "./shared.ts";

export default kind({
  name: "cart",
  state: t.object({ items, expires: t.nullable(t.integer()) }),
  initial: { items: {}, expires: null },
  access: [allow.run(["set"], "id"), allow.read("id"), allow.delete("id")],
  shownState: ["items", "expires"],
  commands: {
    set: t.object(
      { product: t.string(), quantity },
      {
        description:
          "Sets how many of a product are in the cart; 0 removes it. The id of a cart is the name of its user.",
      },
    ),
    list: nothing,
    expire: nothing,
  },
  internal: ["list", "expire"],
  events: { set: t.object({ product: t.string(), quantity, expires: t.integer() }) },
  reply: t.nullable(items),
  rejections: ["bad-product", "full", "empty-cart"],

  decide: {
    set(cart, { product, quantity }, { now }) {
      const fits = Object.keys(cart.items).length < 20 || Object.hasOwn(cart.items, product);
      if (!isPlain(product)) return reject("bad-product", "this is no product id");
      if (quantity > 0 && !fits) return reject("full", "use up to 20 products");
      return { events: [{ type: "set", data: { product, quantity, expires: now + settings.cartSeconds * 1000 } }] };
    },
    list: ({ items }) => (Object.keys(items).length > 0 ? { reply: items } : reject("empty-cart", "the cart is empty")),
    expire: () => ({ delete: true }),
  },

  evolve: {
    set(cart, { product, quantity, expires }) {
      if (quantity > 0) cart.items[product] = quantity;
      else delete cart.items[product];
      cart.expires = expires;
    },
  },

  due: ({ expires }) => (expires === null ? null : { at: expires, command: "expire" }),
});
