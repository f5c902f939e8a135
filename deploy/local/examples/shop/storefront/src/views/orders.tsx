// A customer's orders. Staff see those of all customers, with the totals.

import { useQuery, useTotals } from "berth-client/react";
import { count, money, person, reference, time } from "../format";
import { Heading } from "../parts/heading";
import { Empty, Waiting } from "../parts/notices";
import { Status } from "../parts/status";
import { useSession } from "../session";
import { useShop } from "../shop";

export function Orders() {
  const { berth, principal, isStaff } = useSession();
  const { productOf } = useShop();
  const orders = useQuery(
    berth,
    "order",
    isStaff
      ? { order: "-customer", states: true }
      : { where: [["customer", "eq", principal]], order: "-@updated", states: true },
  );
  const contents = (items: object) => Object.keys(items).map((id) => productOf(id)?.name ?? id);
  return (
    <>
      <Heading>{isStaff ? "Orders" : "Your orders"}</Heading>
      {isStaff && <Sales />}
      <Waiting live={orders} />
      {orders.data?.entities.length === 0 && (
        <Empty title="No orders yet">
          <p>Orders appear here as soon as they are placed.</p>
        </Empty>
      )}
      <ul className="card rows">
        {orders.data?.entities.map(
          ({ id, state, fields }) =>
            state && (
              <li key={id}>
                <a className="order" href={`#/orders/${id}`}>
                  <span>
                    <strong>{`Order ${reference(id)}${isStaff ? ` of ${person(state.customer)}` : ""}`}</strong>
                    <span className="muted">{contents(state.items).join(", ") || "Nothing reserved"}</span>
                  </span>
                  <span className="muted">{time(fields?.["@updated"])}</span>
                  <Status status={state.status} />
                  <strong>{state.cents > 0 ? money(state.cents) : "–"}</strong>
                </a>
              </li>
            ),
        )}
      </ul>
      {orders.data?.next && <p className="muted hint">Only {count(orders.data.entities.length, "order")} are shown.</p>}
    </>
  );
}

function Sales() {
  const { berth } = useSession();
  const { data } = useTotals(berth, "order", { group: ["status"], sum: ["cents"] });
  const paid = data?.groups.find(({ key }) => key.status === "paid");
  const all = data?.groups.reduce((sum, group) => sum + group.count, 0) ?? 0;
  const figures = {
    Revenue: money(paid?.sum?.cents ?? 0),
    Paid: paid?.count ?? 0,
    "Not paid": all - (paid?.count ?? 0),
  };
  return (
    <dl className="figures">
      {Object.entries(figures).map(([name, value]) => (
        <div key={name} className="card">
          <dt className="muted">{name}</dt>
          <dd>{data ? value : "–"}</dd>
        </div>
      ))}
    </dl>
  );
}
