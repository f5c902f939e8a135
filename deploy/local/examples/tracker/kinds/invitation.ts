// An invitation to an e-mail address. Whoever has verified that address may find it and accept it.

import { allow, kind, t } from "berth";
import { ADMIN, line, nothing, orgOf, role } from "./shared.ts";

const INVITED = [
  { claim: "email", in: "email" },
  { claim: "verified", value: "true" },
] as const;
const state = t.object({ email: line, role });

export default kind({
  name: "org.invitation",
  state,
  initial: { email: "", role: "member" },
  access: [
    allow.run(["send"], "new", ADMIN),
    allow.read(ADMIN),
    allow.run(["discard"], ADMIN),
    allow.read(...INVITED),
    allow.run(["accept", "discard"], ...INVITED),
  ],
  shownState: ["email", "role"],
  indexes: [{ on: ["email"] }, { on: ["@parent", "email"] }],
  commands: { send: state, accept: nothing, discard: nothing },
  erasing: ["accept", "discard"],
  events: { sent: state },
  decide: {
    send: (_, { email, role }) => ({ events: [{ type: "sent", data: { email: email.toLowerCase(), role } }] }),
    accept({ role }, _, { id, principal: user, run }) {
      run({ kind: "org", id: orgOf(id), command: "admit", body: { user, role } });
      return { erase: true };
    },
    discard: () => ({ erase: true }),
  },
  evolve: { sent: (_, data) => data },
});
