import { count, money } from "../format";
import { Heading } from "../parts/heading";
import { Empty, Waiting } from "../parts/notices";
import { Picture } from "../parts/picture";
import { Quantity } from "../parts/quantity";
import { useShop } from "../shop";

export function Cart() {
  const { cart, lines, pieces, cents } = useShop();
  return (
    <>
      <Heading>Your cart</Heading>
      <Waiting live={cart} />
      {lines.length === 0 ? (
        <EmptyCart />
      ) : (
        <div className="columns">
          <ul className="card rows">
            {lines.map(({ id, quantity, product }) => (
              <li key={id} className="line">
                <Picture id={id} product={product} />
                <div>
                  <h2>{product?.name ?? id}</h2>
                  {product && <p className="muted">{money(product.cents)} each</p>}
                  {product && quantity > product.stock && (
                    <p className="warning">{product.stock === 0 ? "Sold out" : `Only ${product.stock} left`}</p>
                  )}
                </div>
                <Quantity id={id} product={product} />
                <strong>{product && money(product.cents * quantity)}</strong>
              </li>
            ))}
          </ul>
          <section className="card stack">
            <h2>Summary</h2>
            <dl className="sums">
              <dt>{count(pieces, "item")}</dt>
              <dd>{money(cents)}</dd>
              <dt>Delivery</dt>
              <dd>Free</dd>
              <dt className="total">Total</dt>
              <dd className="total">{money(cents)}</dd>
            </dl>
            <a className="primary" href="#/checkout">
              Check out
            </a>
          </section>
        </div>
      )}
    </>
  );
}

export function EmptyCart() {
  const { cart } = useShop();
  if (cart.version === undefined) return null;
  return (
    <Empty title="Your cart is empty">
      <p>The kettle is on, though.</p>
      <a className="primary" href="#/">
        Browse the teas
      </a>
    </Empty>
  );
}
