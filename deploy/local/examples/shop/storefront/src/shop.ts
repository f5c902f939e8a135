// The live data that all views share: the catalogue and the user's cart.

import { useCommand, useEntity, useQuery } from "berth-client/react";
import { createContext, use } from "react";
import type { CartSetCommand, CartState } from "./kinds";
import { useSession } from "./session";

export const CATEGORIES = ["green", "black", "oolong", "herbal", "teaware"];
/** Every product has this tag, because a query of the index `tags[]` must name one. */
export const ALL = "all";
export const PRODUCTS_MAX = 200;

export const ShopContext = createContext<ReturnType<typeof useShopData> | null>(null);
export const useShop = () => use(ShopContext)!;

export function useShopData() {
  const { berth, user } = useSession();
  const catalogue = useQuery(berth, "product", {
    where: [["tags[]", "eq", ALL]],
    order: "cents",
    limit: PRODUCTS_MAX,
    states: true,
  });
  const cart = useEntity(berth.cart(user));
  const set = useCommand(berth.cart(user), "set", { optimistic: withQuantity });
  const productOf = (id: string) => catalogue.data?.entities.find((each) => each.id === id)?.state;
  const lines = Object.entries(cart.state?.items ?? {})
    .map(([id, quantity]) => ({ id, quantity, product: productOf(id) }))
    .toSorted((one, other) => one.id.localeCompare(other.id));
  return {
    catalogue,
    cart,
    set,
    productOf,
    lines,
    pieces: lines.reduce((sum, { quantity }) => sum + quantity, 0),
    cents: lines.reduce((sum, { quantity, product }) => sum + quantity * (product?.cents ?? 0), 0),
  };
}

function withQuantity(cart: CartState | undefined, { product, quantity }: CartSetCommand): CartState {
  const items = { ...cart?.items, [product]: quantity };
  if (quantity === 0) delete items[product];
  return { expires: cart?.expires ?? null, items };
}
