// Keeps what it is sent. Its fields are those for which a Python service has types of its own.

import { kind, t } from "berth";

const line = t.object({ unitPrice: t.string(), at: t.optional(t.string()), note: t.optional(t.nullable(t.string())) });
const fields = t.object({
  texts: t.optional(t.array(t.string())),
  colour: t.optional(t.enum(["red", "blue"])),
  lines: t.optional(t.array(line)),
});

export default kind({
  name: "bill",
  state: fields,
  initial: {},
  commands: { put: fields },
  events: { put: fields },
  decide: { put: (_, data) => ({ events: [{ type: "put", data }] }) },
  evolve: { put: (_, data) => data },
});
