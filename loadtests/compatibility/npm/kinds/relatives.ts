// A kind that hands bodies to its child with `run`. zod is skipped for those that it would return as they are.

import { cache, kind, t } from "berth";
import * as z from "zod";

const line = z.object({ item: z.int().min(1), note: z.string().optional(), gift: z.boolean().nullable() });
const tree = z.object({
  get kids() {
    return z.array(tree);
  },
});
/** Each has bodies, and whether zod must run for them. */
export const CASES: [z.ZodType, ...[unknown, boolean][]][] = [
  [
    z.object({ lines: z.array(line).min(1), state: z.enum(["on", "off"]).optional() }),
    [{ lines: [{ item: 1, gift: null }], state: "on" }, false],
    [{ lines: [{ item: 1, note: "", gift: true }] }, false],
    [{ lines: [{ gift: null, item: 1 }] }, true],
    [{ lines: [{ item: 1, gift: null, unknown: 1 }] }, true],
    [{ state: "on", lines: [{ item: 1, gift: null }] }, true],
  ],
  [z.object({ count: z.int().default(1).optional() }), [{}, true]],
  [z.object({ name: z.string().trim() }), [{ name: " a " }, true]],
  [z.object({ name: z.string().min(2) }), [{ name: "a" }, true]],
  [z.object({ count: z.int().refine((count) => count > 1) }), [{ count: 1 }, true]],
  [z.object({ count: z.int().transform(String) }), [{ count: 1 }, true]],
  [z.object({ count: z.int().multipleOf(2) }), [{ count: 1 }, true]],
  [z.object({ value: z.any() }).refine(() => false), [{ value: 1 }, true]],
  [tree, [{ kids: [{ kids: [], unknown: 1 }] }, true]],
];

/** The objects that the library has returned. */
const judged = cache(new WeakSet());
const noting = (schema: z.ZodType): z.ZodType => {
  const standard = schema["~standard"];
  const validate = (value: unknown) => {
    const result: any = standard.validate(value);
    if (result.value !== undefined) judged.add(result.value);
    return result;
  };
  return Object.create(schema, { "~standard": { value: { ...standard, jsonSchema: standard.jsonSchema, validate } } });
};
const each = <Value>(make: (schema: z.ZodType) => Value): Record<string, Value> =>
  Object.fromEntries(CASES.map(([schema], number) => [`take-${number}`, make(schema)]));

export const giver = kind({
  name: "giver",
  state: t.null(),
  initial: null,
  commands: { give: t.object({ number: t.integer(), json: t.string() }) },
  events: {},
  decide: {
    give: (_, { number, json }, { id, run }) => ({
      reply: run({ kind: "giver.taker", id: `${id}/a`, command: `take-${number}`, body: JSON.parse(json) }),
    }),
  },
  evolve: {},
});

kind({
  name: "giver.taker",
  state: t.null(),
  initial: null,
  commands: each(noting),
  events: {},
  decide: each(() => (_: unknown, body: any) => ({ reply: [JSON.stringify(body), judged.has(body)] })),
  evolve: {},
});
