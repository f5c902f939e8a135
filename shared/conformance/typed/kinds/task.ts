import { kind, t } from "berth";

const task = t.object({ due: t.string() });

export default kind({
  name: "task",
  state: task,
  initial: { due: "" },
  indexes: [{ on: ["due"] }],
  commands: { plan: task },
  events: { planned: task },
  decide: { plan: (_, data) => ({ events: [{ type: "planned", data }] }) },
  evolve: { planned: (_, data) => data },
});
