// The kinds of the scenarios in TypeScript. Each command runs a loop, so that its owner is the limit. rig.py writes cost.js.

import { kind, t } from "berth";
import { steps } from "./cost.js";

const amount = t.object({ by: t.integer() });

function add(_, { by }) {
  let sum = 0;
  for (let step = 0; step < steps; step++) sum += step % 7;
  return { events: [{ type: "added", data: { by } }], reply: sum };
}

// A tally is a plain entity, and a firm is the root of a family.
for (const name of ["tally", "firm", "firm.tally"]) {
  kind({
    name,
    state: t.object({ value: t.integer() }),
    initial: { value: 0 },
    commands: { add: amount },
    events: { added: amount },
    decide: { add },
    evolve: { added: ({ value }, { by }) => ({ value: value + by }) },
  });
}
