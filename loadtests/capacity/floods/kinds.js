// The kinds of the floods, besides the examples in Rust. rig.py writes cost.js.

import { kind, t } from "berth";
import { steps } from "./cost.js";

const amount = t.object({ by: t.integer() });
const added = (by) => ({ type: "added", data: { by } });
const counter = {
  state: t.object({ value: t.integer() }),
  initial: { value: 0 },
  commands: { add: amount },
  events: { added: amount },
  decide: { add: (_, { by }) => ({ events: [added(by)] }) },
  evolve: { added: ({ value }, { by }) => ({ value: value + by }) },
};

// Only the quiet caller uses this kind.
kind({ ...counter, name: "quiet", indexes: [{ on: ["value"] }] });

kind({
  ...counter,
  name: "slow",
  decide: {
    add(_, { by }) {
      let sum = 0;
      for (let step = 0; step < steps; step++) sum += step % 7;
      return { events: [added(by)], reply: sum };
    },
  },
});

// A diary adds one at a time, so few commands give it a long history.
kind({
  ...counter,
  name: "diary",
  decide: { add: (_, { by }) => ({ events: Array.from({ length: by }, () => added(1)) }) },
});

kind({ ...counter, name: "org", presence: t.object({}) });

const item = t.object({ value: t.integer(), org: t.nullable(t.ref("org")) });
kind({
  name: "org.item",
  state: item,
  initial: { value: 0, org: null },
  commands: { set: item },
  events: { set: item },
  decide: { set: (_, data) => ({ events: [{ type: "set", data }] }) },
  evolve: { set: (_, data) => data },
  indexes: [{ on: ["value"], with: ["org"] }],
});
