// A small state with a long history.

import { allow, kind, t } from "berth";

export default kind({
  name: "meter",
  state: t.object({ sum: t.integer() }),
  initial: { sum: 0 },
  access: [allow.read("anyone")],
  shownState: ["sum"],
  shownEvents: ["added"],
  shownPast: true,
  presence: t.object({ x: t.integer() }),
  commands: { add: t.object({}), repeat: t.object({ times: t.integer() }) },
  events: { added: t.object({}) },
  decide: {
    add: () => ({ events: [{ type: "added" }] }),
    repeat: (_, { times }) => ({ events: Array.from({ length: times }, () => ({ type: "added" })) }),
  },
  evolve: { added: ({ sum }) => ({ sum: sum + 1 }) },
});
