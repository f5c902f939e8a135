// Many small entities with indexes.

import { kind, t } from "berth";

const order = t.object({ status: t.string(), cents: t.integer(), tags: t.array(t.string()), note: t.string() });

export default kind({
  name: "order",
  state: order,
  initial: { status: "", cents: 0, tags: [], note: "" },
  indexes: [{ on: ["status"], with: ["cents"] }, { on: ["cents"] }, { on: ["tags[]"] }],
  commands: { put: order, raise: t.object({}) },
  events: { put: order, raised: t.object({}) },
  decide: {
    put: (_, data) => ({ events: [{ type: "put", data }] }),
    raise: () => ({ events: [{ type: "raised" }] }),
  },
  evolve: { put: (_, data) => data, raised: (state) => ({ ...state, cents: state.cents + 1 }) },
});
