// A kind that uses all that scripts can do. The tests of whole nodes deploy it too.

import { allow, cron, kind, nameOf, reject, t } from "berth";

const nightly = cron("30 3 * * *");
const text = t.nullable(t.string());
const event = (type, data) => ({ events: [{ type, data }] });

export default kind({
  name: "locker",
  state: t.object({
    owner: text,
    code: text,
    label: text,
    wanted: text,
    until: t.nullable(t.integer()),
    notes: t.array(t.string()),
  }),
  initial: { owner: null, code: null, label: null, wanted: null, until: null, notes: [] },
  commands: {
    rent: t.object({ ms: t.optional(t.integer({ minimum: 1 })), code: t.optional(t.string()) }),
    note: t.object({ text: t.string({ maxLength: 100 }) }),
    tell: t.object({ to: t.string(), text: t.string() }),
    label: t.object({ label: t.string() }),
    pay: t.object({ order: t.string() }),
    who: t.object({}),
    blunder: t.object({}),
    told: t.object({ outcome: t.outcome() }),
    labelled: t.object({ outcome: t.outcome() }),
    paid: t.object({ result: t.callResult(), order: t.string() }),
    expire: t.object({}),
  },
  internal: ["told", "labelled", "paid", "expire"],
  events: {
    rented: t.object({ owner: t.string(), code: t.string(), until: t.integer() }),
    noted: t.object({ text: t.string() }),
    wanted: t.object({ label: t.string() }),
    labelled: t.object({ isGranted: t.boolean() }),
  },
  rejections: ["taken"],
  indexes: [{ on: ["owner"] }],
  unique: [{ field: "label", claimedFrom: "wanted", answer: "labelled" }],
  start: [{ id: "lobby", command: "note", body: { text: "welcome" } }],
  endpoints: ["payments"],
  access: [
    allow.run(["rent"], "new"),
    allow.run(["note", "who", "blunder"], { in: "owner" }),
    allow.read({ in: "owner" }),
    allow.delete({ claim: "roles", value: "staff" }),
  ],
  shownState: ["owner", "notes"],
  shownEvents: ["noted"],
  decide: {
    rent: (locker, { ms, code }, { now, principal, randomId }) =>
      locker.owner === null
        ? event("rented", {
            owner: principal,
            code: code ?? randomId(),
            until: ms ? now + ms : nightly.next(Date.now()),
          })
        : reject("taken", "the locker is rented"),
    note: (_, { text }) => event("noted", { text }),
    tell: (_, { to, text }) => ({
      ...event("noted", { text: "sent" }),
      messages: [{ kind: "locker", id: to, command: "note", body: { text }, answer: "told", tag: to }],
    }),
    told: (_, { outcome }, { answer }) => event("noted", { text: `${answer.tag}: ${Object.keys(outcome)}` }),
    label: (_, { label }) => event("wanted", { label }),
    labelled: (_, { outcome }) => event("labelled", { isGranted: "accepted" in outcome }),
    pay: (_, { order }) => ({
      ...event("noted", { text: "paying" }),
      calls: [
        {
          endpoint: "payments",
          path: "/orders",
          segments: [order],
          query: { via: "a b" },
          body: { cents: 5 },
          key: order,
          within: 60_000,
          answer: "paid",
          fields: { order },
        },
      ],
    }),
    paid: (_, { result, order }) => event("noted", { text: `${order}: ${result.response?.status ?? "no answer"}` }),
    who: (_, __, { principal, claim, hasClaim, hasRole, id, version }) => ({
      reply: [nameOf(principal), claim("plan") ?? null, hasClaim("roles", "staff"), hasRole("use"), id, version],
    }),
    blunder(locker) {
      throw new Error(`the code is ${locker.code}`);
    },
    expire: () => ({ delete: true }),
  },
  evolve: {
    rented: (locker, rented) => ({ ...locker, ...rented }),
    noted(locker, { text }) {
      locker.notes.push(text);
    },
    wanted: (locker, { label }) => ({ ...locker, wanted: label }),
    labelled: (locker, { isGranted }) => ({ ...locker, label: isGranted ? locker.wanted : locker.label, wanted: null }),
  },
  due: (locker) => (locker.until === null ? null : { at: locker.until, command: "expire" }),
  deletable: (locker) => locker.wanted === null,
});
