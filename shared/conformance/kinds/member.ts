// A child that issues refer to.

import { kind, t } from "berth";

const named = t.object({ name: t.string() });

export default kind({
  name: "org.member",
  state: named,
  initial: { name: "" },
  commands: { rename: named },
  events: { renamed: named },
  decide: { rename: (_, data) => ({ events: [{ type: "renamed", data }] }) },
  evolve: { renamed: (_, data) => data },
});
