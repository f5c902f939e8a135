// The counter of `berth-bench --data`, as a script.

import { kind, t } from "berth";

const amount = t.object({ by: t.integer() });

export default kind({
  name: "tally",
  state: t.object({ value: t.integer() }),
  initial: { value: 0 },
  commands: { add: amount },
  events: { added: amount },
  decide: { add: ({ value }, data) => ({ events: [{ type: "added", data }], reply: value + data.by }) },
  evolve: { added: ({ value }, { by }) => ({ value: value + by }) },
});
