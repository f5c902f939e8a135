// One order, which moves on while the customer watches.

import { useEntity } from "berth-client/react";
import { money, reference } from "../format";
import type { OrderState } from "../kinds";
import { Heading } from "../parts/heading";
import { Empty, Waiting } from "../parts/notices";
import { Picture } from "../parts/picture";
import { Status } from "../parts/status";
import { useSession } from "../session";
import { useShop } from "../shop";

const REASONS: Record<string, string> = {
  "not-verified": "The e-mail address is not verified.",
  "empty-cart": "The cart was empty.",
  "out-of-stock": "A product has run out.",
  declined: "The card was declined.",
  expired: "The bank did not answer in time.",
};

export function Order({ id }: { id: string }) {
  const { berth, isStaff } = useSession();
  const { productOf } = useShop();
  const order = useEntity(berth.order(id));
  const { state } = order;
  return (
    <>
      <a className="back" href="#/orders">
        All orders
      </a>
      <Heading>{`Order ${reference(id)}`}</Heading>
      <Waiting live={order} />
      {order.version !== undefined && !state && (
        <Empty title="There is no such order">
          <p>It may belong to another customer.</p>
        </Empty>
      )}
      {state && (
        <div className="columns">
          <section className="card stack progress">
            <Status status={state.status} />
            <div role="status">
              <h2>{storyOf(state)[0]}</h2>
              <p className="muted">{storyOf(state)[1]}</p>
            </div>
            {!isStaff && state.reason && (
              <a className="secondary" href="#/cart">
                Back to your cart
              </a>
            )}
            {!isStaff && state.status === "paid" && (
              <a className="secondary" href="#/">
                Keep shopping
              </a>
            )}
          </section>
          <section className="card stack">
            <h2>Items</h2>
            {Object.keys(state.items).length === 0 && <p className="muted">Nothing is reserved.</p>}
            <ul className="items">
              {Object.entries(state.items).map(([product, quantity]) => (
                <li key={product}>
                  <Picture id={product} product={productOf(product)} />
                  {quantity} × {productOf(product)?.name ?? product}
                </li>
              ))}
            </ul>
            <dl className="sums">
              <dt className="total">Total</dt>
              <dd className="total">{money(state.cents)}</dd>
            </dl>
          </section>
        </div>
      )}
    </>
  );
}

function storyOf({ status, reason }: OrderState): [title: string, text: string] {
  const why = REASONS[reason ?? ""] ?? "A product is no longer available.";
  const stories: Record<typeof status, [string, string]> = {
    placed: ["Reserving the tea", "This takes only a moment."],
    charging: ["Waiting for the bank", "The order goes on even if you close this page."],
    paid: ["Thank you!", "The payment has arrived, and the tea is on its way."],
    rejected: ["The order could not be placed", `${why} Nothing was charged.`],
    unpaid: ["The payment has failed", `${why} Nothing was charged.`],
    refunding: ["Cancelling the payment", `${why} Any charge will be refunded.`],
    refunded: ["The payment was refunded", `${why} The money is back on the card.`],
  };
  return stories[status];
}
