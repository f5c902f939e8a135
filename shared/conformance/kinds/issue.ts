// A child with a text to search, and a reference to a relative.

import { kind, t } from "berth";

const issue = t.object({ title: t.string(), assignee: t.nullable(t.ref("org.member")) });

export default kind({
  name: "org.issue",
  state: issue,
  initial: { title: "", assignee: null },
  indexes: [{ on: ["@tenant", "title"], with: ["assignee"] }],
  commands: { edit: issue },
  events: { edited: issue },
  decide: { edit: (_, data) => ({ events: [{ type: "edited", data }] }) },
  evolve: { edited: (_, data) => data },
});
