// Correct programs, in the styles that release 0.2.0 has accepted. `tsc` must accept each of them.

import { kind, reject, t } from "berth";
import type { Decision, Infer, InferEach, Json, JsonObject, Message, Schema } from "berth";

// A function that makes kinds.
export function list<Item>(name: string, item: Schema<Item>) {
  return kind({
    name,
    state: t.object({ items: t.array(item), last: t.nullable(item), count: t.integer() }),
    initial: { items: [], last: null, count: 0 },
    commands: { add: t.object({ item }) },
    events: { added: t.object({ item }), counted: t.object({}) },
    decide: { add: (_, { item }) => ({ events: [{ type: "added", data: { item } }, { type: "counted" }] }) },
    evolve: {
      added: (state, { item }) => ({ ...state, items: [...state.items, item], last: item }),
      counted: (state) => ({ ...state, count: state.count + 1 }),
    },
  });
}

const state = t.object({
  guests: t.record(t.object({ seat: t.integer() })),
  plan: t.union([t.object({ free: t.literal(true) }), t.object({ cents: t.integer() }), t.null()]),
  extra: t.any(),
  note: t.optional(t.string()),
  rows: t.array(t.array(t.integer())),
});
const events = { set: t.object({ guest: t.string() }), cleared: t.object({}), any: t.any() };
type State = Infer<typeof state>;
type Events = InferEach<typeof events>;
const initial: State = { guests: {}, plan: null, extra: null, rows: [] };
const go = t.object({ guest: t.string() });
const base = { name: "hall", state, initial, commands: { go }, events };
const evolve = { set() {}, cleared() {}, any() {} };
const sent = [{ type: "cleared" }] as const;

const touched = <Value extends { note?: string }>(value: Value): Value => ({ ...value, note: "" });
const declared = (): Decision<Events, null, "go", never> => ({ events: sent });
kind({
  ...base,
  decide: { go: declared },
  evolve: {
    set: (hall, { guest }) => ({ ...hall, guests: { ...hall.guests, [guest]: { seat: 1 }, 7: { seat: 2 } } }),
    cleared: touched,
    any: (hall, extra) =>
      extra ? { ...hall, extra, plan: { cents: 1 } } : { ...hall, extra: { a: [1] }, rows: [[1], []] },
  },
  stateVersion: 1,
  migrate: (old) => ({ ...old, plan: { free: true } }),
});
kind({
  ...base,
  decide: {
    go: (_, body) => (body.guest ? { events: [{ type: "set", data: body }], reply: { a: 1 } } : { delete: true }),
  },
  evolve: {
    set: (hall) => ({ ...hall, note: undefined, gone: undefined }),
    cleared: (hall) => JSON.parse(JSON.stringify(hall)),
    any(hall) {
      if (hall.note) return { ...initial, guests: Object.fromEntries([["a", { seat: 1 }]]) };
      hall.rows.push([]);
    },
  },
});

// A relative's state may have any JSON, and that fits wherever JSON does.
kind({
  ...base,
  evolve,
  decide: {
    go: (_, { guest }, { read, run }) => ({
      events: [{ type: "any", data: read("order", guest) }],
      reply: run({ kind: "team", id: guest, command: "next-number", body: { title: guest } }),
    }),
  },
});

// Messages whose types say too little to be wrong, and those for kinds in Rust.
const widened = { kind: "seat", id: "a", command: "hold", body: { guest: "ann" } };
const typed: Message<never> = widened;
declare const json: JsonObject, some: Json, name: string, nullable: string | null, either: "hold" | "expire";
kind({
  ...base,
  evolve,
  decide: {
    go(hall, body) {
      if (hall.note) throw reject("no");
      return {
        events: sent,
        messages: [
          widened,
          typed,
          { kind: "counter", id: "a", command: "add", body: { by: 1 } },
          { kind: "seat", id: "a", command: name },
          { kind: "seat", id: "a", command: `h${name}`, body },
          { kind: "seat", id: "a", command: either, body },
          { kind: "seat", id: "a", command: "hold", body: json },
          { kind: "seat", id: "a", command: "hold", body: { guest: some } },
          { kind: "seat", id: "a", command: "hold", body: { guest: nullable } },
          { kind: "seat", id: "a", command: "hold", body: JSON.parse(name) },
          { kind: "seat", id: "a", command: "hold", body: { later: 1 }, unchecked: true },
          { kind: "seat", id: "a", command: "expire" },
          ...Object.keys(hall.guests).map((id) => ({ kind: "seat", id, command: "hold", body: { guest: id } })),
        ],
      };
    },
  },
});
kind({
  ...base,
  evolve,
  decide: { go: (_, body) => ({ events: sent, messages: [{ kind: "seat", id: "a", command: either, body }] }) },
});
kind({
  ...base,
  evolve,
  decide: {
    go: () => ({ events: sent, messages: [{ kind: "seat", id: "a", command: "hold", body: { guest: some } }] }),
  },
});
kind({
  ...base,
  evolve,
  decide: { go: () => ({ events: sent, messages: [{ kind: "seat", id: "a", command: "hold", body: json }] }) },
});
kind({
  ...base,
  evolve,
  decide: { go: () => ({ events: sent, messages: [{ kind: "seat", id: "a", command: "expire" }] }) },
});
kind({ ...base, evolve: evolve as any, decide: { go: (): any => ({}) } });
kind({
  ...base,
  evolve,
  decide: {
    go() {
      throw reject("never");
    },
  },
});
