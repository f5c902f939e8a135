// A family whose commands follow the steps in their bodies. same_events.py sends random steps to two releases.

import { kind, reject, t } from "berth";

const row = t.object({ number: t.integer(), text: t.string() });

function take({ action, kind: name, id, steps, ifExists, catches }, { read, run }) {
  if (action === "read") {
    const state = read(name, id);
    // A change of the copy must reach nobody.
    return state && { sum: state.sum++, rows: state.rows.length, last: state.rows.pop() ?? null };
  }
  try {
    return run({ kind: name, id, command: "go", body: { steps }, ifExists });
  } catch (thrown) {
    if (catches) return "caught";
    throw thrown;
  }
}

function go(state, { steps }, context) {
  const [events, reply] = [[], [context.principal, context.version, state.sum]];
  for (const step of steps) {
    if (step.action === "reject") return reject("refused", `${context.id} has ${state.sum}`);
    if (step.action === "delete") return { events, reply, delete: true };
    if (step.action === "add") events.push({ type: "added", data: { amount: step.amount, seen: [...reply] } });
    else if (step.action === "append") {
      for (let count = 0; count < step.count; count++) {
        events.push({ type: "appended", data: { number: state.rows.length + count, text: step.text } });
      }
    } else if (step.action === "drop") events.push({ type: "dropped", data: { every: step.count } });
    else reply.push(take(step, context));
  }
  return { events, reply };
}

for (const name of ["firm", "firm.team", "firm.team.desk"]) {
  kind({
    name,
    state: t.object({ sum: t.number(), rows: t.array(row) }),
    initial: { sum: 0, rows: [] },
    commands: { go: t.object({ steps: t.array(t.any()) }) },
    events: {
      added: t.object({ amount: t.number(), seen: t.any() }),
      appended: row,
      dropped: t.object({ every: t.integer() }),
    },
    decide: { go },
    evolve: {
      added: (state, { amount }) => void (state.sum += amount),
      appended: (state, data) => ({ ...state, rows: [...state.rows, data] }),
      dropped: (state, { every }) => ({ ...state, rows: state.rows.filter(({ number }) => number % every !== 0) }),
    },
  });
}
