// Keeps what it is sent. Its fields compare by their meaning, or must be present even if they are null.

import { kind, t } from "berth";

const note = t.nullable(t.string());
const seller = t.union([
  t.object({ type: t.literal("firm"), note }),
  t.object({ type: t.literal("person"), note: t.optional(note) }),
]);
const fields = t.object({
  price: t.optional(t.decimal(2)),
  day: t.optional(t.string({ format: "date" })),
  sellers: t.optional(t.record(t.array(seller))),
  buyer: t.optional(t.nullable(t.object({ note, type: t.optional(t.string()) }))),
});

export default kind({
  name: "lot",
  state: fields,
  initial: {},
  commands: { put: fields },
  events: { put: fields },
  indexes: [{ on: ["price"] }, { on: ["day"] }],
  decide: { put: (_, data) => ({ events: [{ type: "put", data }] }) },
  evolve: { put: (_, data) => data },
});
