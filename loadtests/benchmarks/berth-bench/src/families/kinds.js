// The kinds of `berth-bench --families`. `count` changes only the issue. `number` also spends a credit of its organization, and
// takes a number from its project.

import { kind, reject, t } from "berth";

const nothing = t.object({});
const amount = t.object({ by: t.integer() });

export const org = kind({
  name: "org",
  state: t.object({ credits: t.integer() }),
  initial: { credits: 0 },
  commands: { add: amount, spend: amount },
  events: { added: amount },
  decide: {
    add: (_, data) => ({ events: [{ type: "added", data }] }),
    spend: ({ credits }, { by }) =>
      credits < by ? reject("no-credit") : { events: [{ type: "added", data: { by: -by } }] },
  },
  evolve: { added: ({ credits }, { by }) => ({ credits: credits + by }) },
});

export const project = kind({
  name: "org.project",
  state: t.object({ last: t.integer() }),
  initial: { last: 0 },
  commands: { next: nothing },
  events: { numbered: nothing },
  decide: { next: ({ last }) => ({ events: [{ type: "numbered" }], reply: last + 1 }) },
  evolve: { numbered: ({ last }) => ({ last: last + 1 }) },
});

export const issue = kind({
  name: "org.issue",
  state: t.object({ number: t.integer() }),
  initial: { number: 0 },
  commands: { count: amount, number: amount },
  events: { numbered: t.object({ number: t.integer() }) },
  decide: {
    count: ({ number }, { by }) => ({ events: [{ type: "numbered", data: { number: number + by } }] }),
    number(_, body, { id, run }) {
      const [tenant] = id.split("/");
      run({ kind: "org", id: tenant, command: "spend", body });
      const number = run({ kind: "org.project", id: `${tenant}/main`, command: "next" });
      return { events: [{ type: "numbered", data: { number } }] };
    },
  },
  evolve: { numbered: (_, data) => data },
});
