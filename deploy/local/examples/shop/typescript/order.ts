// An order: it checks the customer, reads the cart, reserves each product, and charges the card.

import { allow, kind, nameOf, reject, t } from "berth";
import type { Call, Decision, Event, Infer, InferEach } from "berth";
import { settings } from "./settings.ts";
import { STAFF, bytesOf, isPlain, items, nothing, restock } from "./shared.ts";

const status = t.enum(["placed", "rejected", "charging", "paid", "unpaid", "refunding", "refunded"]);
const state = t.object({
  status,
  reason: t.nullable(t.string()),
  customer: t.string(),
  card: t.string(),
  wanted: items,
  items,
  cents: t.integer(),
});
const ended = t.object({ result: t.callResult() });
const commands = {
  checkout: t.object(
    { card: t.string(), customer: t.optional(t.nullable(t.string())) },
    {
      description:
        "Orders and pays what is in the cart. Use a generated id. The status ends as paid, unpaid, refunded or rejected.",
    },
  ),
  confirmed: t.object({ outcome: t.outcome() }),
  listed: t.object({ outcome: t.outcome(items) }),
  reserved: t.object({ outcome: t.outcome(t.integer()) }),
  charged: ended,
  inquired: ended,
  refunded: ended,
  refund: nothing,
};
const events = {
  placed: t.object({ customer: t.string(), card: t.string() }),
  listed: items,
  reserved: t.integer(),
  moved: t.object({ to: status }),
  failed: t.object({ to: status, reason: t.string() }),
};

type Order = Infer<typeof state>;
type Status = Infer<typeof status>;
type Events = InferEach<typeof events>;
type Payment = Call<keyof typeof commands, "payments">;
type Decided = Decision<Events, null, keyof typeof commands, "payments">;

export default kind({
  name: "order",
  state,
  initial: { status: "placed", reason: null, customer: "", card: "", wanted: {}, items: {}, cents: 0 },
  access: [allow.run(["checkout"], "new"), allow.read({ in: "customer" }), allow.read(STAFF)],
  shownState: ["status", "reason", "customer", "items", "cents"],
  indexes: [{ on: ["customer", "@updated"], with: ["status", "cents"] }],
  endpoints: ["payments"],
  commands,
  internal: ["confirmed", "listed", "reserved", "charged", "inquired", "refunded", "refund"],
  events,
  rejections: ["bad-customer", "bad-order"],

  decide: {
    checkout(_, { card, customer: named }, { id, version, principal, hasRole }) {
      const customer = named ?? principal;
      if (!(hasRole("write") || customer === principal) || !isId(idOf(customer))) {
        return reject("bad-customer", "only servers may name a customer, by a principal such as jwt:ann");
      }
      if (version > 0 || !isPlain(id) || !isPlain(card)) {
        return reject("bad-order", "use a new id and a card token, each of up to 64 letters, digits or hyphens");
      }
      return {
        events: [{ type: "placed", data: { customer, card } }],
        messages: [{ kind: "customer", id: idOf(customer), command: "confirm", answer: "confirmed" }],
      };
    },
    confirmed(order, { outcome }) {
      if (outcome.rejected !== undefined) return release(order, "rejected", outcome.rejected);
      const id = idOf(order.customer);
      return { ...moved("placed"), messages: [{ kind: "cart", id, command: "list", answer: "listed" }] };
    },
    listed(order, { outcome }, { id }) {
      if (outcome.rejected !== undefined) return release(order, "rejected", outcome.rejected);
      return proceed({ ...order, wanted: outcome.accepted }, { type: "listed", data: outcome.accepted }, id);
    },
    reserved(order, { outcome }, { id }) {
      if (outcome.rejected !== undefined) return release(order, "rejected", outcome.rejected);
      return proceed(reserved(order, outcome.accepted), { type: "reserved", data: outcome.accepted }, id);
    },
    charged(order, { result }, { id }) {
      const code = result.response?.status ?? 0;
      if (code >= 200 && code < 300) return paid(order);
      if (code === 402) return release(order, "unpaid", "declined");
      if (result === "unsent") return release(order, "unpaid", "expired");
      return { ...moved("charging"), calls: [payment({ path: "/charges", segments: [id], answer: "inquired" })] };
    },
    inquired(order, { result }, { id }) {
      if (result.response?.body?.status === "charged") return paid(order);
      // Even after a 404, a delayed charge may still arrive. A refund makes the provider refuse that too.
      return { ...release(order, "refunding", "expired"), calls: [refund(id)] };
    },
    refunded(_, { result }, { id, now }) {
      if (result.response?.body?.status === "refunded") return moved("refunded");
      if (result.response?.body?.status === "voided") return moved("unpaid");
      const at = now + settings.retrySeconds * 1000;
      return { ...moved("refunding"), messages: [{ kind: "order", id, command: "refund", at }] };
    },
    refund: (_order, _body, { id }) => ({ ...moved("refunding"), calls: [refund(id)] }),
  },

  evolve: {
    placed: (order, placed) => ({ ...order, ...placed }),
    listed: (order, wanted) => ({ ...order, wanted }),
    reserved,
    moved: (order, { to }) => ({ ...order, status: to }),
    failed: (order, { to, reason }) => ({ ...order, status: to, reason }),
  },

  deletable: (order) => !["placed", "charging", "refunding"].includes(order.status),
});

/** Records the event that leads to `order`, and reserves the next product. After the last one, it charges the card. */
function proceed(order: Order, event: Event<Events>, id: string): Decided {
  const product = nextProduct(order);
  if (product !== undefined) {
    const body = { quantity: order.wanted[product] };
    return {
      events: [event],
      messages: [{ kind: "product", id: product, command: "reserve", body, answer: "reserved" }],
    };
  }
  const body = { order: id, cents: order.cents, card: order.card };
  return {
    events: [event, { type: "moved", data: { to: "charging" } }],
    calls: [payment({ path: "/charges", body, key: `charge-${id}`, answer: "charged" })],
  };
}

function nextProduct(order: Order): string | undefined {
  return Object.keys(order.wanted).toSorted()[0];
}

function reserved(order: Order, cents: number): Order {
  const product = nextProduct(order) ?? "";
  const { [product]: quantity, ...wanted } = order.wanted;
  return { ...order, wanted, items: { ...order.items, [product]: quantity }, cents: order.cents + cents };
}

function paid(order: Order): Decided {
  const cart = { kind: "cart", id: idOf(order.customer), command: "set" };
  const messages = Object.keys(order.items).map((product) => ({ ...cart, body: { product, quantity: 0 } }));
  return { ...moved("paid"), messages };
}

function release(order: Order, to: Status, reason: string): Decided {
  return { events: [{ type: "failed", data: { to, reason } }], messages: restock(order.items) };
}

function moved(to: Status): Decided {
  return { events: [{ type: "moved", data: { to } }] };
}

function refund(id: string): Payment {
  return payment({ path: "/refunds", body: { order: id }, key: `refund-${id}`, answer: "refunded" });
}

function payment(call: Omit<Payment, "endpoint">): Payment {
  return { ...call, endpoint: "payments", within: settings.paymentSeconds * 1000 };
}

/** The id of a customer's own entities. */
function idOf(customer: string): string {
  return nameOf(customer) ?? "";
}

function isId(name: string): boolean {
  return name !== "" && name !== "." && name !== ".." && bytesOf(name) <= 512 && !/\p{Cc}/u.test(name);
}
