// Kinds whose events and states have schemas of zod with transformations and refinements.

import { kind } from "berth";
import * as z from "zod";

/** A kind that writes its body as an event, and keeps that as its state. */
function keeping(name: string, schema: z.ZodType<any, any>) {
  return kind({
    name,
    state: z.object({ last: schema.nullable() }),
    initial: { last: null },
    commands: { keep: schema },
    events: { kept: schema },
    decide: { keep: (_, data) => ({ events: [{ type: "kept", data }] }) },
    evolve: { kept: (_, last) => ({ last }) },
  });
}

export const dated = keeping("dated", z.object({ at: z.iso.datetime().transform(Date.parse) }));
const trimmed = z
  .string()
  .optional()
  .transform((text) => text?.trim());
export const noted = keeping("noted", z.object({ note: trimmed }));
const both = z
  .object({ a: z.int() })
  .describe("base")
  .and(z.object({ b: z.int() }));
export const joined = keeping("joined", z.object({ both }));

const isRoomy = ({ sold, seats }: { sold: number; seats: number }): boolean => sold <= seats;
const show = z.object({ is: z.literal("show"), sold: z.int(), seats: z.int() });
// Each has a value that fits, one that does not, and the message for that.
export const REFINED: [z.ZodType<any, any>, unknown, unknown, string][] = [
  [show.refine(isRoomy, "oversold"), { is: "show", sold: 1, seats: 1 }, { is: "show", sold: 2, seats: 1 }, "oversold"],
  [
    z.discriminatedUnion("is", [z.object({ is: z.literal("none") }), show.refine(isRoomy, "oversold")]),
    { is: "none" },
    { is: "show", sold: 2, seats: 1 },
    "oversold",
  ],
  [z.record(z.string(), z.array(z.email())), { to: ["a@b.example"] }, { to: ["a@b.example", "a"] }, "/last/to/1"],
  [z.union([z.int(), z.string().min(2)]), 1, "a", "/last"],
  [z.tuple([z.string(), z.string().regex(/^a/)]), ["b", "a"], ["a", "b"], "/last/1"],
  [
    z
      .string()
      .transform(Number)
      .refine((number) => number > 0, "too low"),
    1,
    0,
    "too low",
  ],
  [
    z.array(z.int()).superRefine((all, context) => void (all.length > 1 && context.addIssue("too many"))),
    [1],
    [1, 2],
    "too many",
  ],
];
export const refined = REFINED.map(([schema], number) =>
  kind({
    name: `refined-${number}`,
    state: z.object({ last: schema.nullable() }),
    initial: { last: null },
    commands: { keep: z.object({ last: z.any() }) },
    events: { kept: z.object({ last: z.any() }) },
    decide: { keep: (_, data) => ({ events: [{ type: "kept", data }] }) },
    evolve: { kept: (_, { last }) => ({ last }) },
  }),
);
