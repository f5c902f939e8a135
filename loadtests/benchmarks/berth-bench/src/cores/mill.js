// The kind of `berth-bench --cores`. Its command computes for as many steps as its body says.

import { kind, t } from "berth";

const result = t.object({ value: t.integer() });

export default kind({
  name: "mill",
  state: result,
  initial: { value: 0 },
  commands: { grind: t.object({ steps: t.integer() }) },
  events: { ground: result },
  decide: {
    grind(state, { steps }) {
      let value = state.value + 1;
      for (let step = 0; step < steps; step++) value = (value * 31 + step) % 1_000_003;
      return { events: [{ type: "ground", data: { value } }] };
    },
  },
  evolve: { ground: (_, data) => data },
});
