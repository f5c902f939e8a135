// The kinds of training.toml: a small form of the race in loadtests/benchmarks/berth-bench/orders, which needs no
// packages.

import { allow, kind, t } from "berth";

/** @typedef {(state: any, body: any, context: any) => object} Decide */

const CLERKS = { in: "@warehouse.clerks" };
const staff = t.object({ clerks: t.array(t.string()) });
const payment = t.object({ amount: t.integer({ minimum: 1 }) });
const amount = t.object({ quantity: t.integer({ minimum: 1 }) });
const lines = t.array(t.object({ item: t.integer(), quantity: t.integer() }), { maxItems: 15 });
const order = t.object({ customer: t.integer(), entered: t.integer(), lines });

/** @type {(type: string) => Decide} Stores the body as an event, and replies with the state before it. */
const record = (type) => (state, data) => ({ events: [{ type, data }], reply: state });

kind({
  name: "warehouse",
  state: t.object({ clerks: t.array(t.string()), ytd: t.integer(), orders: t.integer() }),
  initial: { clerks: [], ytd: 0, orders: 0 },
  access: [allow.run(["order"], { in: "clerks" })],
  commands: { open: staff, collect: payment, order: t.object({ customer: t.integer(), lines }) },
  internal: ["collect"],
  events: { opened: staff, collected: payment, ordered: t.object({}) },
  decide: {
    open: record("opened"),
    collect: record("collected"),
    /** @type {Decide} */
    order(state, body, { id, now, read, run }) {
      const buyer = read("warehouse.customer", `${id}/${body.customer}`);
      const stocks = body.lines.map((/** @type {any} */ { item, quantity }) =>
        run({ kind: "warehouse.stock", id: `${id}/${item}`, command: "take", body: { quantity } }),
      );
      run({ kind: "warehouse.order", id: `${id}/${state.orders}`, command: "enter", body: { ...body, entered: now } });
      return { events: [{ type: "ordered" }], reply: { buyer, stocks } };
    },
  },
  evolve: {
    opened: (state, { clerks }) => ({ ...state, clerks }),
    collected: (state, paid) => ({ ...state, ytd: state.ytd + paid.amount }),
    ordered: (state) => ({ ...state, orders: state.orders + 1 }),
  },
});

kind({
  name: "warehouse.stock",
  state: t.object({ sold: t.integer(), infos: t.array(t.string()) }),
  initial: { sold: 0, infos: Array.from({ length: 10 }, (_, district) => `the shelf of district ${district}`) },
  commands: { take: amount },
  internal: ["take"],
  events: { taken: amount },
  decide: { take: record("taken") },
  evolve: { taken: (state, { quantity }) => ({ ...state, sold: state.sold + quantity }) },
});

kind({
  name: "warehouse.order",
  state: order,
  initial: { customer: 0, entered: 0, lines: [] },
  indexes: [{ on: ["@parent", "customer", "entered"] }],
  commands: { enter: order },
  internal: ["enter"],
  events: { entered: order },
  decide: { enter: record("entered") },
  evolve: { entered: (_, data) => data },
});

kind({
  name: "warehouse.customer",
  state: t.object({ last: t.string(), balance: t.integer() }),
  initial: { last: "Able", balance: 0 },
  access: [allow.run(["pay"], CLERKS), allow.read(CLERKS)],
  shownState: ["last", "balance"],
  indexes: [{ on: ["@parent", "last"] }],
  commands: { pay: payment },
  events: { paid: payment },
  decide: {
    /** @type {Decide} */
    pay: (_, data, { id, run }) => ({
      events: [{ type: "paid", data }],
      reply: run({ kind: "warehouse", id: id.split("/")[0], command: "collect", body: data }),
    }),
  },
  evolve: { paid: (state, paid) => ({ ...state, balance: state.balance - paid.amount }) },
});
