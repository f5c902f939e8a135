// The products with which the shop opens. The storefront lists those with the tag `all`, and searches among the tags.

import { connect } from "berth-client";

/** @type {[name: string, cents: number, stock: number, tags: string][]} */
const PRODUCTS = [
  ["Sencha", 850, 40, "green japan grassy fresh"],
  ["Dragon Well", 1250, 24, "green china nutty sweet"],
  ["Gyokuro", 2400, 3, "green japan savoury rich"],
  ["Assam", 650, 60, "black india malty strong"],
  ["Darjeeling", 1450, 18, "black india floral light"],
  ["Earl Grey", 700, 45, "black ceylon bergamot bright"],
  ["Iron Goddess", 1350, 22, "oolong china orchid creamy"],
  ["Dong Ding", 1600, 12, "oolong taiwan roasted nutty"],
  ["Rooibos", 550, 50, "herbal honey mellow"],
  ["Peppermint", 450, 35, "herbal egypt cool fresh"],
  ["Clay Teapot", 3800, 6, "teaware unglazed handmade"],
  ["Tasting Cups", 1800, 14, "teaware porcelain pair"],
];

/**
 * Describes and stocks the products, as the user `staff`.
 * @param {string} url The gateway.
 * @param {string} provider
 */
export async function fillCatalogue(url, provider) {
  const token = async () =>
    (await (await fetch(`${provider}/id/sign-in/staff`, { method: "POST" })).json()).access_token;
  /** @type {import("berth-client").Berth<import("./src/kinds.js").Kinds>} */
  const berth = connect({ url, token });
  for (const [name, cents, quantity, tags] of PRODUCTS) {
    const words = name.toLowerCase().split(" ");
    const product = berth.product(words.join("-"));
    const described = await product.describe({ name, cents, tags: ["all", ...tags.split(" "), ...words] });
    const result = described.ok ? await product.restock({ quantity }) : described;
    if (!result.ok) throw new Error(`the shop has rejected ${name}: ${result.detail}`);
  }
}
