// Names and schemas that are awkward in Python or Go. Each command stores its body.

import { kind, t } from "berth";

const shape = t.union([
  t.object({ is: t.literal("circle"), radius: t.number() }),
  t.object({ is: t.literal("path"), points: t.array(t.integer()) }),
]);
const drawing = t.object(
  {
    shape,
    tags: t.array(t.array(t.string())),
    sizes: t.record(t.integer()),
    either: t.union([t.string(), t.integer()]),
    colour: t.nullable(t.enum(["red", "dark-red", "Dark Red", ""])),
    note: t.optional(t.string({ description: 'Ends with """ and \\' })),
    memo: t.optional(t.nullable(t.string())),
    until: t.optional(t.integer()),
    from: t.optional(t.array(t.any())),
    "a-b": t.optional(t.boolean()),
    aB: t.optional(t.object({ 'quote",`': t.string(), ü: t.null() })),
    "-": t.integer(),
  },
  { description: "*/ \u2028+build ignore\n# type: ignore\n  go:generate false" },
);
const stored = (_: unknown, data: unknown) => ({ events: [{ type: "stored", data }] }) as never;

export default kind({
  name: "none",
  state: t.object({ drawing: t.nullable(drawing), list: t.any() }),
  initial: { drawing: null, list: null },
  commands: { draw: drawing, list: t.record(t.integer()), get: t.object({}), state: t.object({ self: t.string() }) },
  events: { drawn: drawing, stored: t.any(), unknown: t.integer() },
  rejections: ["a-1", "a1"],
  decide: { draw: (_, data) => ({ events: [{ type: "drawn", data }] }), list: stored, get: stored, state: stored },
  evolve: { drawn: (state, drawing) => ({ ...state, drawing }), stored: (state, list) => ({ ...state, list }), unknown: (state) => state },
});
