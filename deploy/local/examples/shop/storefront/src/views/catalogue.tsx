// The products, by category and by the words of a search.

import { useQuery, useTotals } from "berth-client/react";
import { useState } from "react";
import { capital, count, money, wordsOf } from "../format";
import type { ProductState } from "../kinds";
import { Heading } from "../parts/heading";
import { Empty, Waiting } from "../parts/notices";
import { Picture } from "../parts/picture";
import { Quantity } from "../parts/quantity";
import { useSession } from "../session";
import { ALL, CATEGORIES, PRODUCTS_MAX, useShop } from "../shop";

const FEW = 5;

export function Catalogue() {
  const [text, setText] = useState("");
  const [category, setCategory] = useState(ALL);
  const { counts, found, products } = useSearch(wordsOf(text), category);
  function showAll() {
    setText("");
    setCategory(ALL);
  }
  return (
    <>
      <div className="intro">
        <Heading title="Shop">Good tea, fresh off the boat.</Heading>
        <p className="muted">Loose leaves in tins of 100 g, and a few things to brew them in.</p>
      </div>
      <search className="filters">
        <div className="chips" role="group" aria-label="Category">
          {[ALL, ...CATEGORIES].map((tag) => (
            <button key={tag} aria-pressed={tag === category} onClick={() => setCategory(tag)}>
              {capital(tag)} <span>{counts.get(tag)}</span>
            </button>
          ))}
        </div>
        <input
          type="search"
          aria-label="Search"
          placeholder="Search by name, origin or taste"
          value={text}
          onChange={(event) => setText(event.target.value)}
        />
      </search>
      <Waiting live={found} />
      <p role="status" className="unseen">
        {found.data && count(products.length, "product")}
      </p>
      {found.data && products.length === 0 && (
        <Empty title="Nothing matches">
          <p>Try an origin such as “Japan”, or a taste such as “nutty”.</p>
          <button className="secondary" onClick={showAll}>
            Show everything
          </button>
        </Empty>
      )}
      <ul className="products">
        {products.map(({ id, state }) => state && <Product key={id} id={id} product={state} />)}
      </ul>
    </>
  );
}

/** A query names one tag. So Berth finds the products of a word that begins only one tag, and the other words filter those. */
function useSearch(words: string[], category: string) {
  const { berth } = useSession();
  const { catalogue } = useShop();
  const totals = useTotals(berth, "product", { group: ["tags[]"] });
  const counts = new Map(totals.data?.groups.map((group) => [String(group.key["tags[]"]), group.count]));
  const completions = words.map((word) => [...counts.keys()].filter((tag) => tag.startsWith(word)));
  const tag = completions.find((tags) => tags.length === 1)?.[0] ?? category;
  const found = useQuery(
    berth,
    "product",
    { where: [["tags[]", "eq", tag]], order: "cents", limit: PRODUCTS_MAX, states: true },
    { initial: catalogue.data },
  );
  const matches = (tags: string[]) =>
    tags.includes(category) && words.every((word) => tags.some((each) => each !== ALL && each.startsWith(word)));
  return { counts, found, products: found.data?.entities.filter(({ state }) => state && matches(state.tags)) ?? [] };
}

function Product({ id, product }: { id: string; product: ProductState }) {
  const { isStaff } = useSession();
  const { name, cents, stock, tags } = product;
  const notes = tags.filter((tag) => tag !== ALL && !wordsOf(name).includes(tag));
  return (
    <li className="product">
      <Picture id={id} product={product} />
      {stock <= FEW && <span className="flag">{stock === 0 ? "Sold out" : `Only ${stock} left`}</span>}
      <h2>{name}</h2>
      <p className="muted">{notes.map(capital).join(" · ")}</p>
      <div className="buy">
        <strong>{money(cents)}</strong>
        {isStaff ? <span className="muted">{stock} in stock</span> : <Quantity id={id} product={product} />}
      </div>
    </li>
  );
}
