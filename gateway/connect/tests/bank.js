// The family of test_families.py. A bank's accounts always add up to zero.

import { kind, t } from "berth";

const cents = t.object({ cents: t.integer() });
const common = {
  state: cents,
  initial: { cents: 0 },
  events: { added: cents },
  evolve: { added: (state, added) => ({ cents: state.cents + added.cents }) },
};
const add = (_, data) => ({ events: [{ type: "added", data }] });

export const bank = kind({ ...common, name: "bank", commands: { add: cents }, decide: { add } });

export const account = kind({
  ...common,
  name: "bank.account",
  commands: { add: cents, pay: t.object({ to: t.array(t.string()) }) },
  decide: {
    add,
    pay(state, { to }, { run }) {
      for (const id of to) run({ kind: "bank.account", id, command: "add", body: { cents: 1 } });
      return add(state, { cents: -to.length });
    },
  },
});
