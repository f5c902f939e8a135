// A family, whose children refer to each other.

import { kind, t } from "berth";

const task = t.object({ rank: t.integer(), blocker: t.nullable(t.ref("team.task")) });

export const team = kind({
  name: "team",
  state: t.integer(),
  initial: 0,
  commands: { found: t.object({}), survey: t.object({ count: t.integer() }), top: t.object({}) },
  events: { founded: t.object({}) },
  decide: {
    found: () => ({ events: [{ type: "founded" }] }),
    survey: (_, { count }, { id, read }) => ({
      reply: Array.from({ length: count }, (_, at) => read("team.task", `${id}/${at}`).rank).length,
    }),
    top: (_, __, { query }) => ({ reply: query("team.task", "rank", { descending: true, limit: 10 }).length }),
  },
  evolve: { founded: (count) => count + 1 },
});

export const teamTask = kind({
  name: "team.task",
  state: task,
  initial: { rank: 0, blocker: null },
  indexes: [{ name: "rank", on: ["@tenant", "rank"], with: ["blocker"] }],
  commands: { put: task, demote: t.object({}) },
  events: { put: task },
  decide: {
    put: (_, data) => ({ events: [{ type: "put", data }] }),
    demote: ({ rank, blocker }) => ({ events: [{ type: "put", data: { rank: rank - 1, blocker } }] }),
  },
  evolve: { put: (_, data) => data },
});
