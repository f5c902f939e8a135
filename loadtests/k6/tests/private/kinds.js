// Kinds whose entities, or some of whose fields, are hidden from the end users who write them.

import { allow, kind, t } from "berth";

const nothing = t.object({});
const changing = {
  state: t.object({ count: t.integer(), secret: t.integer(), members: t.array(t.string()) }),
  initial: { count: 0, secret: 0, members: [] },
  events: { changed: t.object({ members: t.array(t.string()) }) },
  evolve: { changed: ({ count, secret }, { members }) => ({ count: count + 1, secret: secret + 7, members }) },
  shownState: ["count", "members"],
  shownPast: true,
};
const changed = (...members) => ({ events: [{ type: "changed", data: { members } }] });

kind({
  ...changing,
  name: "customer",
  commands: { register: nothing },
  access: [allow.run(["register"], "id"), allow.read("id")],
  decide: { register: () => changed() },
});

kind({
  ...changing,
  name: "club",
  commands: { found: nothing, leave: nothing },
  access: [allow.run(["found"], "new"), allow.run(["leave"], { in: "members" }), allow.read({ in: "members" })],
  decide: { found: (_, __, { principal }) => changed(principal), leave: () => changed() },
});
