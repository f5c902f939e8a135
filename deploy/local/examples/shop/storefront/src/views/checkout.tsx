import { UnknownOutcomeError } from "berth-client";
import { useCreate, useEntity } from "berth-client/react";
import { Fragment, useEffect, useState } from "react";
import { go } from "../browser";
import { money } from "../format";
import { Heading } from "../parts/heading";
import { Failure, Waiting } from "../parts/notices";
import { useSession } from "../session";
import { useShop } from "../shop";
import { EmptyCart } from "./cart";
import { Email } from "./email";

/** The cards of the local payment service. */
const CARDS = [
  ["visa", "A good card", "The payment succeeds."],
  ["declined", "A declined card", "The bank refuses it."],
  ["unreachable", "A card of a silent bank", "The order gives up after a while, and charges nothing."],
] as const;

export function Checkout() {
  const { berth, user } = useSession();
  const { cart, set, lines, cents } = useShop();
  const customer = useEntity(berth.customer(user));
  const checkout = useCreate(berth, "order", "checkout");
  const [card, setCard] = useState<string>("visa");
  const placed = checkout.outcome?.ok ? checkout.outcome.id : undefined;
  useEffect(() => {
    if (placed) go(`orders/${placed}`);
  }, [placed]);
  // The order reads the cart, so that must be saved. After an unknown outcome, only a retry cannot order twice.
  const isBusy =
    set.pending || checkout.pending || placed !== undefined || checkout.error instanceof UnknownOutcomeError;
  return (
    <>
      <Heading>Checkout</Heading>
      <Waiting live={cart} />
      {lines.length === 0 && !isBusy ? (
        <EmptyCart />
      ) : (
        <div className="columns">
          <div className="stack">
            <section className="card stack">
              <h2>1. Your e-mail address</h2>
              {customer.version === undefined ? <Waiting live={customer} /> : <Email customer={customer.state} />}
            </section>
            <Cards chosen={card} onChoose={setCard} />
          </div>
          <section className="card stack">
            <h2>Your order</h2>
            <dl className="sums">
              {lines.map(({ id, quantity, product }) => (
                <Fragment key={id}>
                  <dt>{`${quantity} × ${product?.name ?? id}`}</dt>
                  <dd>{product && money(product.cents * quantity)}</dd>
                </Fragment>
              ))}
              <dt className="total">Total</dt>
              <dd className="total">{money(cents)}</dd>
            </dl>
            <Failure command={checkout} what="Your order" />
            <button
              className="primary"
              disabled={isBusy || !customer.state?.email}
              onClick={() => checkout.run({ card })}
            >
              {checkout.pending ? "Placing your order…" : `Pay ${money(cents)}`}
            </button>
            {!customer.loading && !customer.state?.email && <p className="muted hint">Verify your address first.</p>}
          </section>
        </div>
      )}
    </>
  );
}

function Cards({ chosen, onChoose }: { chosen: string; onChoose: (card: string) => void }) {
  return (
    <section className="card stack">
      <h2 id="payment">2. Payment</h2>
      <div role="radiogroup" aria-labelledby="payment" className="choices">
        {CARDS.map(([card, name, effect]) => (
          <label key={card}>
            <input type="radio" name="card" checked={card === chosen} onChange={() => onChoose(card)} />
            <span>
              {name} <span className="muted">{effect}</span>
            </span>
          </label>
        ))}
      </div>
    </section>
  );
}
