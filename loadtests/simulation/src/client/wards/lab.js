// The kinds of ward.rs as scripts. A release may store each start with another offset, so rows from before its migration match no
// query. It may also add a field to an index, which is then built anew.

import { kind, reject, t } from "berth";
import { hasWideIndex, offset, stateVersion } from "./release.js";

const KINDS = ["lab", "lab.patient", "lab.patient.visit"];
const VISIT = KINDS[2];
const anything = t.record(t.any());

const describe = ({ id, state }) => `${id}@${state.room}:${state.start - offset}:${Number(state.is_booked)}`;
const message = ({ id, job }) => ({ kind: KINDS[id.split("/").length - 1], id, command: "work", body: job });

/** Takes a step, and adds its answers. Returns false if the slot that it requires is taken. */
function take(step, context, answers) {
  const ask = (index, options) => {
    const rows = context.query(VISIT, index, options);
    answers.push(rows.map(describe).join(" "));
    return rows;
  };
  const booked = (start) => ({ room: step.room, is_booked: true, start });
  switch (step.step) {
    case "room": {
      const where = booked({ ge: step.from + offset, lt: step.to + offset });
      const options = { where, descending: step.is_descending, after: null, ...(step.limit && { limit: step.limit }) };
      for (let page = 0; page < step.pages; page++) {
        options.after = ask("room", options).at(-1)?.position;
        if (!options.after) break;
      }
      break;
    }
    case "require-free":
      return ask("room", { where: booked(step.start + offset), limit: 2 }).every((row) => row.id === context.id);
    case "visits":
      ask("patient", { where: { "@parent": step.patient } });
      break;
    case "run":
      context.run(message(step));
      break;
    default: {
      const { rejected = "accepted" } = context.tryRun(message(step));
      answers.push(["not-found", "id-retired"].includes(rejected) ? "gone" : rejected);
    }
  }
  return true;
}

function work(state, { number, needs_booked, steps, change }, context) {
  const answers = [];
  const rejected = (code) => reject(code, `after [${answers.join(";")}]`);
  if (needs_booked !== null && needs_booked !== state.is_booked) return rejected("unfit");
  if (!steps.every((step) => take(step, context, answers))) return rejected("taken");
  if (change.to === "refuse") return rejected("refused");
  return { events: [{ type: "worked", data: { number, answers, change } }], delete: change.to === "delete" };
}

function worked(state, { change }) {
  if (change.to === "book") return { room: change.room, start: change.start + offset, offset, is_booked: true };
  return change.to === "cancel" ? { ...state, is_booked: false } : state;
}

const ofVisits = {
  stateVersion,
  migrate: (old) => ({ ...old, start: old.start - old.offset + offset, offset }),
  indexes: [
    { name: "room", on: ["@tenant", "room", "start"], with: hasWideIndex ? ["is_booked", "offset"] : ["is_booked"] },
    { name: "patient", on: ["@parent"] },
  ],
};

for (const name of KINDS) {
  kind({
    name,
    state: t.object({ room: t.integer(), start: t.integer(), offset: t.integer(), is_booked: t.boolean() }),
    initial: { room: 0, start: 0, offset: 0, is_booked: false },
    commands: { work: anything },
    events: { worked: anything },
    decide: { work },
    evolve: { worked },
    ...(name === VISIT && ofVisits),
  });
}
