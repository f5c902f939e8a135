// Kinds that pass the value `m` along every path, and note its JSON wherever it arrives.

import { kind, t } from "berth";

const [anything, withValue] = [t.record(t.any()), t.object({ m: t.any() })];
const note = (found, more) => {
  const seen = Object.fromEntries(Object.entries(found).map(([path, value]) => [path, JSON.stringify(value)]));
  return { events: [{ type: "noted", data: { seen, ...more } }] };
};

export const order = kind({
  name: "order",
  state: t.object({ seen: anything, m: t.any(), due: t.nullable(t.number()) }),
  initial: { seen: {}, m: null, due: null },
  commands: { go: withValue, ring: withValue, told: anything, ended: anything },
  internal: ["ring", "told", "ended"],
  endpoints: ["provider"],
  events: { noted: anything },
  due: ({ due, m }) => (due === null ? null : { at: due, command: "ring", body: { m } }),
  decide: {
    go(_, { m }, { id, now, run, read, query }) {
      const line = { kind: "order.line", id: `${id}/1`, command: "put", body: { m } };
      const found = { body: m, run: run(line), read: read(line.kind, line.id).m };
      const [row] = query(line.kind, "by-n", { where: { "@parent": id } });
      return {
        ...note({ ...found, row: row.state.m }, { m, due: now + 100 }),
        messages: [{ ...line, answer: "told", tag: m }],
        calls: [{ endpoint: "provider", answer: "ended", fields: { m } }],
      };
    },
    ring: (_, { m }) => note({ timer: m }, { due: null }),
    told: (_, { outcome }, { answer }) => note({ answer: outcome.accepted, tag: answer.tag }),
    ended: (_, { m, result }) => note({ fields: m, result: result.response?.body ?? m }),
  },
  evolve: { noted: (state, data) => ({ ...state, ...data, seen: { ...state.seen, ...data.seen } }) },
});

export const line = kind({
  name: "order.line",
  state: t.object({ n: t.integer(), m: t.any() }),
  initial: { n: 0, m: null },
  commands: { put: withValue },
  events: { put: withValue },
  indexes: [{ name: "by-n", on: ["@parent", "n"] }],
  decide: { put: (_, data) => ({ events: [{ type: "put", data }], reply: data.m }) },
  evolve: { put: (_, { m }) => ({ n: 1, m }) },
});
