// One kind for each library of schemas, all with the same rules. `tsc` also checks the marked mistakes.

import { toStandardJsonSchema as standard } from "@valibot/to-json-schema";
import { type } from "arktype";
import { kind, t } from "berth";
import * as v from "valibot";
import * as z from "zod";
import * as mini from "zod/mini";

const isAllowed = (name: string): boolean => name !== "ivory";

const zodItem = z.object({
  name: z
    .string()
    .trim()
    .regex(/^[a-z]+$/i)
    .refine(isAllowed),
  count: z.int().default(1),
});
const valibotItem = v.object({
  name: v.pipe(v.string(), v.trim(), v.regex(/^[a-z]+$/i), v.check(isAllowed)),
  count: v.optional(v.pipe(v.number(), v.integer()), 1),
});
const arkItem = type({
  name: type("string.trim").to(type(/^[A-Za-z]+$/).narrow(isAllowed)),
  count: "number.integer = 1",
});
const miniItem = mini.object({
  name: mini.string().check(mini.trim(), mini.regex(/^[a-z]+$/i), mini.refine(isAllowed)),
  count: mini._default(mini.int(), 1),
});

type Tree = { kids: Tree[] };
const tree: z.ZodType<Tree, Tree> = z.lazy(() => z.object({ kids: z.array(tree) }));

export const withZod = kind({
  name: "zod",
  // run.py adds a field here.
  state: z.object({ items: z.array(zodItem) }),
  initial: { items: [] },
  commands: {
    add: zodItem,
    plant: t.object({ tree, id: z.uuid().default(() => crypto.randomUUID()) }),
    forward: t.object({ name: t.string() }),
  },
  events: { added: zodItem },
  decide: {
    add(_, item) {
      // @ts-expect-error: the body has no such field
      void item.cuont;
      return { events: [{ type: "added", data: item }], reply: item.count.toFixed() };
    },
    plant: (_, { tree: { kids }, id }) => ({ reply: [kids.length, id] }),
    forward: (_, body) => ({
      events: [{ type: "added", data: { name: "sent", count: 1 } }],
      messages: [{ kind: "valibot", id: "forwarded", command: "add", body }],
    }),
  },
  evolve: { added: (order, item) => void order.items.push(item) },
  start: [{ id: "first", command: "add", body: { name: "tea" } }],
});

export const withMini = kind({
  name: "mini",
  state: mini.object({ items: mini.array(miniItem) }),
  initial: { items: [] },
  commands: { add: miniItem, maybe: t.object({ item: t.optional(miniItem) }) },
  events: { added: miniItem },
  decide: {
    add(_, item) {
      // @ts-expect-error: the body has no such field
      void item.cuont;
      return { events: [{ type: "added", data: item }], reply: item.count.toFixed() };
    },
    maybe: (_, { item }) => ({ reply: item?.count ?? null }),
  },
  evolve: { added: (order, item) => void order.items.push(item) },
});

export const withValibot = kind({
  name: "valibot",
  state: standard(v.object({ items: v.array(valibotItem) })),
  initial: { items: [] },
  commands: { add: standard(valibotItem) },
  events: { added: standard(valibotItem) },
  decide: {
    add(_, item) {
      // @ts-expect-error: the body has no such field
      void item.cuont;
      return { events: [{ type: "added", data: item }], reply: item.count.toFixed() };
    },
  },
  evolve: { added: (order, item) => void order.items.push(item) },
});

export const withArkType = kind({
  name: "arktype",
  state: type({ items: arkItem.array() }),
  initial: { items: [] },
  commands: { add: arkItem },
  events: { added: arkItem },
  decide: {
    add(_, item) {
      // @ts-expect-error: the body has no such field
      void item.cuont;
      return { events: [{ type: "added", data: item }], reply: item.count.toFixed() };
    },
  },
  evolve: { added: (order, item) => void order.items.push(item) },
});
