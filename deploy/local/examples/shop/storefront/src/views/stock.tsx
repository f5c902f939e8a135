// The stock, for staff. It falls while customers order.

import { useCommand } from "berth-client/react";
import { money } from "../format";
import type { ProductState } from "../kinds";
import { Heading } from "../parts/heading";
import { Failure, Waiting } from "../parts/notices";
import { Picture } from "../parts/picture";
import { useSession } from "../session";
import { useShop } from "../shop";

const BOX = 10;

export function Stock() {
  const { catalogue } = useShop();
  return (
    <>
      <Heading>Stock</Heading>
      <Waiting live={catalogue} />
      <ul className="card rows">
        {catalogue.data?.entities
          .toSorted((one, other) => one.id.localeCompare(other.id))
          .map(({ id, state }) => state && <Shelf key={id} id={id} product={state} />)}
      </ul>
    </>
  );
}

function Shelf({ id, product }: { id: string; product: ProductState }) {
  const restock = useCommand(useSession().berth.product(id), "restock");
  return (
    <li className="line shelf">
      <Picture id={id} product={product} />
      <div>
        <h2>{product.name}</h2>
        <p className="muted">{money(product.cents)}</p>
      </div>
      <span className={product.stock < BOX ? "warning" : undefined}>{product.stock} in stock</span>
      <button
        className="secondary"
        aria-label={`Add ${BOX} ${product.name}`}
        onClick={() => restock.run({ quantity: BOX })}
      >
        Add {BOX}
      </button>
      <Failure command={restock} what="The delivery" />
    </li>
  );
}
