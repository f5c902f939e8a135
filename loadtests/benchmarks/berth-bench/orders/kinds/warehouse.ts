// New-Order and Payment, derived from TPC-C. A warehouse is a family. Amounts are cents, and rates are hundredths of a percent.

import { allow, kind } from "berth";
import * as z from "zod";
import { newOrder, payment } from "../bodies.js";

type Office = { name: string; address: string };
type Taken = { name: string; price: number; left: number; brand: string; info: string };

const CLERKS = { in: "@warehouse.clerks" } as const;
const RATE_UNIT = 10_000;
const office = { name: z.string(), address: z.string(), tax: z.int(), ytd: z.int() };
const NO_OFFICE = { name: "", address: "", tax: 0, ytd: 0 };

const warehouse = z.object({ ...office, clerks: z.array(z.string()) });

kind({
  name: "warehouse",
  state: warehouse,
  initial: { ...NO_OFFICE, clerks: [] },
  commands: { create: warehouse, collect: payment },
  internal: ["collect"],
  events: { created: warehouse, collected: payment },
  decide: {
    create: (_, data) => ({ events: [{ type: "created", data }] }),
    collect: ({ name, address }, data) => ({ events: [{ type: "collected", data }], reply: { name, address } }),
  },
  evolve: {
    created: (_, data) => data,
    collected: (state, { amount }) => ({ ...state, ytd: state.ytd + amount }),
  },
});

/** A stock has a copy of its item, because a command reads only its own family. */
const stock = z.object({
  name: z.string(),
  price: z.int(),
  description: z.string(),
  quantity: z.int(),
  ytd: z.int(),
  orders: z.int(),
  infos: z.array(z.string()),
  remark: z.string(),
});

kind({
  name: "warehouse.stock",
  state: stock,
  initial: { name: "", price: 0, description: "", quantity: 0, ytd: 0, orders: 0, infos: [], remark: "" },
  commands: { create: stock, take: z.object({ quantity: z.int(), district: z.int() }) },
  internal: ["take"],
  events: { created: stock, taken: z.object({ quantity: z.int(), left: z.int() }) },
  decide: {
    create: (_, data) => ({ events: [{ type: "created", data }] }),
    take(state, { quantity, district }) {
      const rest = state.quantity - quantity;
      const left = rest < 10 ? rest + 91 : rest;
      const isOriginal = state.description.includes("ORIGINAL") && state.remark.includes("ORIGINAL");
      const { name, price, infos } = state;
      const reply: Taken = { name, price, left, brand: isOriginal ? "B" : "G", info: infos[district - 1] };
      return { events: [{ type: "taken", data: { quantity, left } }], reply };
    },
  },
  evolve: {
    created: (_, data) => data,
    taken: (state, { quantity, left }) => ({
      ...state,
      quantity: left,
      ytd: state.ytd + quantity,
      orders: state.orders + 1,
    }),
  },
});

const district = z.object({ ...office, next: z.int() });

kind({
  name: "warehouse.district",
  state: district,
  initial: { ...NO_OFFICE, next: 1 },
  access: [allow.run(["order"], CLERKS)],
  commands: { create: district, collect: payment, order: newOrder },
  internal: ["collect"],
  events: { created: district, collected: payment, ordered: z.object({}) },
  decide: {
    create: (_, data) => ({ events: [{ type: "created", data }] }),
    collect: ({ name, address }, data) => ({ events: [{ type: "collected", data }], reply: { name, address } }),
    order(state, body, { id, now, read, run }) {
      const [warehouseId, districtNumber] = id.split("/");
      const { tax } = read("warehouse", warehouseId) as z.infer<typeof warehouse>;
      const buyer = read("warehouse.district.customer", `${id}/${body.customer}`) as z.infer<typeof customer>;
      const taken = body.lines.map(({ item, quantity }) => {
        const take = { command: "take", body: { quantity, district: Number(districtNumber) }, ifExists: true };
        return { item, quantity, ...run<Taken>({ kind: "warehouse.stock", id: `${warehouseId}/${item}`, ...take }) };
      });
      const lines = taken.map(({ item, quantity, price, info }) => ({
        item,
        quantity,
        amount: quantity * price,
        info,
      }));
      const number = state.next;
      run({
        kind: "warehouse.district.order",
        id: `${id}/${number}`,
        command: "create",
        body: { number, customer: body.customer, entered: now, isNew: true, size: lines.length, lines },
      });
      const sum = lines.reduce((before, line) => before + line.amount, 0);
      const total = Math.round(sum * (1 - buyer.discount / RATE_UNIT) * (1 + (tax + state.tax) / RATE_UNIT));
      const shown = taken.map(({ item, name, price, left, brand }) => ({ item, name, price, left, brand }));
      return {
        events: [{ type: "ordered", data: {} }],
        reply: { number, last: buyer.last, credit: buyer.credit, total, lines: shown },
      };
    },
  },
  evolve: {
    created: (_, data) => data,
    collected: (state, { amount }) => ({ ...state, ytd: state.ytd + amount }),
    ordered: (state) => ({ ...state, next: state.next + 1 }),
  },
});

const order = z.object({
  number: z.int(),
  customer: z.int(),
  entered: z.int(),
  isNew: z.boolean(),
  size: z.int(),
  lines: z.array(z.object({ item: z.int(), quantity: z.int(), amount: z.int(), info: z.string() })),
});

kind({
  name: "warehouse.district.order",
  state: order,
  initial: { number: 0, customer: 0, entered: 0, isNew: false, size: 0, lines: [] },
  // Order-Status and Delivery would need these.
  indexes: [{ on: ["@parent", "customer", "number"] }, { on: ["@parent", "isNew", "number"] }],
  commands: { create: order },
  internal: ["create"],
  events: { created: order },
  decide: { create: (_, data) => ({ events: [{ type: "created", data }] }) },
  evolve: { created: (_, data) => data },
});

const customer = z.object({
  first: z.string(),
  last: z.string(),
  address: z.string(),
  credit: z.enum(["GC", "BC"]),
  discount: z.int(),
  balance: z.int(),
  ytd: z.int(),
  payments: z.int(),
  notes: z.string(),
});

kind({
  name: "warehouse.district.customer",
  state: customer,
  initial: { first: "", last: "", address: "", credit: "GC", discount: 0, balance: 0, ytd: 0, payments: 0, notes: "" },
  access: [allow.run(["pay"], CLERKS), allow.read(CLERKS)],
  shownState: ["first", "last", "address", "credit", "discount", "balance"],
  indexes: [{ on: ["@parent", "last", "first"] }],
  commands: { create: customer, pay: payment },
  // The events `paid` are the table HISTORY.
  events: { created: customer, paid: z.object({ amount: z.int(), place: z.string(), note: z.string() }) },
  decide: {
    create: (_, data) => ({ events: [{ type: "created", data }] }),
    pay({ credit }, body, { id, run }) {
      const parent = id.slice(0, id.lastIndexOf("/"));
      const offices = {
        warehouse: run<Office>({ kind: "warehouse", id: id.split("/")[0], command: "collect", body }),
        district: run<Office>({ kind: "warehouse.district", id: parent, command: "collect", body }),
      };
      const place = `${offices.warehouse.name}    ${offices.district.name}`;
      const note = credit === "BC" ? `${id} ${body.amount} ` : "";
      return { events: [{ type: "paid", data: { amount: body.amount, place, note } }], reply: offices };
    },
  },
  evolve: {
    created: (_, data) => data,
    paid: (state, { amount, note }) => ({
      ...state,
      balance: state.balance - amount,
      ytd: state.ytd + amount,
      payments: state.payments + 1,
      notes: (note + state.notes).slice(0, 500),
    }),
  },
});
