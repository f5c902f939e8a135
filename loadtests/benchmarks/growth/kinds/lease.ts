// Entities with a timer and an expiry, both far in the future.

import { kind, t } from "berth";

const term = t.object({ endsAt: t.integer() });

export default kind({
  name: "lease",
  state: term,
  initial: { endsAt: 0 },
  commands: { sign: term, remind: t.object({}) },
  events: { signed: term },
  decide: { sign: (_, data) => ({ events: [{ type: "signed", data }] }), remind: () => ({}) },
  evolve: { signed: (_, data) => data },
  due: ({ endsAt }) => ({ at: endsAt - 1000, command: "remind", body: {} }),
  expiresAt: ({ endsAt }) => endsAt,
});
