// A seat that one guest at a time may hold. A hold ends by itself, unless the guest buys the seat.

import { kind, reject, t } from "berth";

const HOLD_MS = 20_000;
const guest = t.string({ minLength: 1, maxLength: 100 });
const free = { status: "free", guest: null, until: null } as const;

export default kind({
  name: "seat",
  state: t.object({
    status: t.enum(["free", "held", "sold"]),
    guest: t.nullable(guest),
    until: t.nullable(t.integer()),
  }),
  initial: free,
  indexes: [{ on: ["guest"] }],

  // Each command is a URL, such as POST /v1/entities/seat/a1/hold.
  commands: { hold: t.object({ guest }), buy: t.object({ guest }), expire: t.object({}) },
  internal: ["expire"],
  events: { held: t.object({ guest, until: t.integer() }), sold: t.object({}), expired: t.object({}) },
  rejections: ["taken", "not-held"],

  decide: {
    hold(seat, { guest }, { now }) {
      if (seat.status !== "free") return reject("taken", "the seat is taken");
      return { events: [{ type: "held", data: { guest, until: now + HOLD_MS } }] };
    },
    buy(seat, { guest }, { now }) {
      // A timer can be late, so the time decides whether a hold still counts.
      const isHeld = seat.until !== null && now < seat.until;
      if (!isHeld || seat.guest !== guest) return reject("not-held", "hold the seat first");
      return { events: [{ type: "sold" }] };
    },
    expire: () => ({ events: [{ type: "expired" }] }),
  },

  evolve: {
    held: (_, { guest, until }) => ({ status: "held", guest, until }),
    sold: (seat) => ({ ...seat, status: "sold", until: null }),
    expired: () => free,
  },

  due: (seat) => (seat.until === null ? null : { at: seat.until, command: "expire" }),
});
