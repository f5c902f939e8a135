// A kind that changes the defaults which zod and valibot give it.

import { toStandardJsonSchema } from "@valibot/to-json-schema";
import { kind, t } from "berth";
import * as v from "valibot";
import * as z from "zod";
import * as mini from "zod/mini";

const list = z.object({ names: z.array(z.string()) });
/** No kind has this schema. */
const parsed = mini.object({ list: mini._default(list, { names: [] }) });

export const defaults = kind({
  name: "defaults",
  state: t.null(),
  initial: null,
  commands: {
    add: z.object({
      name: z.string(),
      plain: list.default({ names: [] }).describe("A clone of a schema has its own definition."),
      caught: list.catch({ names: [] }),
      early: z.any().prefault({ names: [] }),
      late: z.lazy(() => z.object({ list: list.default({ names: [] }) })).prefault({}),
    }),
    note: toStandardJsonSchema(v.object({ name: v.string(), list: v.optional(v.any(), { names: [] }) })),
  },
  events: {},
  decide: {
    add(_, { name, plain, caught, early, late }) {
      const lists = [plain, caught, early, late.list, parsed.parse({}).list];
      return { reply: lists.map(({ names }) => names.push(name)) };
    },
    note: (_, { name, list: { names } }) => ({ reply: names.push(name) }),
  },
  evolve: {},
});
