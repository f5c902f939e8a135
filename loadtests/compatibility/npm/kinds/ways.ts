// One kind, with its schema written in three ways. ways.py checks that every feature treats them alike.

import { allow, kind, t } from "berth";
import type { Schema } from "berth";
import { z } from "zod";

type User = { name: string; pin: number };
type State = { owner: User; members: string[]; lines: { sku: string; price: string; at: string; buyer: User }[] };

const user = t.object({ name: t.string(), pin: t.integer() });
const inline = t.object({
  owner: user,
  members: t.array(t.string()),
  lines: t.array(t.object({ sku: t.string(), price: t.decimal(2), at: t.time(), buyer: user })),
});

const named = (name: string) => ({ $ref: `#/$defs/${name}` }) as unknown as Schema<unknown>;
const referring = {
  ...t.object({ owner: named("user"), members: named("texts"), lines: t.array(named("line")) }),
  $defs: {
    user,
    texts: t.array(t.string()),
    price: t.decimal(2),
    time: t.time(),
    line: t.object({ sku: t.string(), price: named("price"), at: named("time"), buyer: named("user") }),
  },
};

// With an id, zod writes a reference.
const zodUser = z.strictObject({ name: z.string(), pin: z.int() }).meta({ id: "user" });
// zod takes any text here, so only Berth refuses a wrong price.
const price = z.string().meta({ "x-berth-decimal": 2 });
const fromZod = z.strictObject({
  owner: zodUser,
  members: z.array(z.string()),
  lines: z.array(z.strictObject({ sku: z.string(), price, at: z.iso.datetime({ offset: true }), buyer: zodUser })),
});

const initial = { owner: { name: "", pin: 0 }, members: [], lines: [] };
for (const [name, schema] of Object.entries({ inline, referring, "from-zod": fromZod })) {
  const state = schema as unknown as Schema<State>;
  kind({
    name,
    state,
    initial,
    commands: { put: state, look: t.object({}) },
    events: { put: state },
    decide: { put: (_, data) => ({ events: [{ type: "put", data }] }), look: (stored) => ({ reply: stored }) },
    evolve: { put: (_, data) => data },
    indexes: [{ on: ["owner.name"], with: ["lines.price", "lines[].at"] }, { on: ["members"] }, { on: ["lines.buyer.name"] }],
    access: [allow.read({ in: "members[]" }), allow.read({ in: "lines[].buyer.name" })],
    shownState: ["owner.name", "lines[].sku"],
    shownEvents: [],
  });
}

// zod gives no format to a time without seconds.
const slot = z.object({ at: z.iso.datetime({ offset: true, precision: -1 }).nullable() });
kind({
  name: "slot",
  state: slot,
  initial: { at: null },
  commands: { put: slot },
  events: { put: slot },
  decide: { put: (_, data) => ({ events: [{ type: "put", data }] }) },
  evolve: { put: (_, data) => data },
  indexes: [{ on: ["at"] }],
});
