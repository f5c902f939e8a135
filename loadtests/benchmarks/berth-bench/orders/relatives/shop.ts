// For `berth-bench --relatives`: an order that runs a command for each of its lines, in a project with 20 further kinds.

import { kind } from "berth";
import * as z from "zod";

const OTHER_KINDS = 20;
const amount = z.object({ quantity: z.int() });

kind({
  name: "shop",
  state: z.int(),
  initial: 0,
  commands: { order: z.object({ lines: z.array(z.object({ item: z.string().min(1), quantity: z.int().min(1) })) }) },
  events: { ordered: z.object({}) },
  decide: {
    order: (_, { lines }, { id, run }) => ({
      events: [{ type: "ordered", data: {} }],
      reply: lines.map(({ item, quantity }) =>
        run({ kind: "shop.shelf", id: `${id}/${item}`, command: "sell", body: { quantity } }),
      ),
    }),
  },
  evolve: { ordered: (orders) => orders + 1 },
});

kind({
  name: "shop.shelf",
  state: z.object({ sold: z.int() }),
  initial: { sold: 0 },
  commands: { sell: amount },
  events: { sold: amount },
  decide: { sell: ({ sold }, data) => ({ events: [{ type: "sold", data }], reply: { price: 250, sold } }) },
  evolve: { sold: ({ sold }, { quantity }) => ({ sold: sold + quantity }) },
});

/** An object with the members `name0`, `name1` and so on. */
const numbered = <Value>(count: number, make: (name: string, place: number) => Value): Record<string, Value> =>
  Object.fromEntries(Array.from({ length: count }, (_, place) => [`name${place}`, make(`name${place}`, place)]));

const FIELDS = [
  () => z.string().min(1).max(80),
  () => z.int().min(0),
  () => z.enum(["on", "off"]),
  () => z.array(z.string()),
];
const record = (size: number) => z.object(numbered(size, (_, place) => FIELDS[place % FIELDS.length]().optional()));

for (let number = 0; number < OTHER_KINDS; number++) {
  const changes = numbered(4, () => record(4));
  kind({
    name: `unused-${number}`,
    state: record(12),
    initial: {},
    commands: changes,
    events: changes,
    decide: numbered(4, (type) => (_: unknown, data: any) => ({ events: [{ type, data }] })),
    evolve: numbered(4, () => (state: any, data: any) => ({ ...state, ...data })),
  });
}
