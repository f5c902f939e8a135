// The kinds of the floods, besides the examples in Rust. rig.py writes cost.js.

import { kind, t } from "berth";
import { steps } from "./cost.js";

const amount = t.object({ by: t.integer() });
const added = (by) => ({ type: "added", data: { by } });
const counter = {
  state: t.object({ value: t.integer() }),
  initial: { value: 0 },
  commands: { add: amount },
  events: { added: amount },
  decide: { add: (_, { by }) => ({ events: [added(by)] }) },
  evolve: { added: ({ value }, { by }) => ({ value: value + by }) },
};

// Only the quiet caller uses this kind.
kind({ ...counter, name: "quiet", indexes: [{ on: ["value"] }] });

function addSlowly(_, { by }) {
  let sum = 0;
  for (let step = 0; step < steps; step++) sum += step % 7;
  return { events: [added(by)], reply: sum };
}

kind({ ...counter, name: "slow", decide: { add: addSlowly } });
kind({ ...counter, name: "quick" });

// Sends copies of a message to one receiver, through another sender.
const letter = t.object({ kind: t.string(), id: t.string(), copies: t.integer() });
kind({
  ...counter,
  name: "sender",
  commands: { send: letter, forward: letter },
  decide: {
    send: (_, body, { id }) => ({ events: [added(1)], messages: [{ kind: "sender", id: `${id}-hop`, command: "forward", body }] }),
    forward: (_, { copies, ...to }) => ({
      events: [added(1)],
      messages: Array.from({ length: copies }, () => ({ ...to, command: "add", body: { by: 1 } })),
    }),
  },
});

// The value of these kinds is the time of their timer, or 0.
const nothing = t.object({});
const set = (_, __, { now }) => ({ events: [added(now)] });
const due = ({ value }) => (value ? { at: value, command: "ring", body: { by: -value } } : null);
kind({ ...counter, name: "alarm", commands: { set: nothing, ring: amount }, decide: { set, ring: addSlowly }, due });

const calling = { ...counter, endpoints: ["provider"], internal: ["end"] };
const call = (_, { by }) => ({ events: [added(by)], calls: [{ endpoint: "provider", path: "/", answer: "end" }] });
const result = t.object({ result: t.callResult() });
const end = () => ({ events: [added(0)] });
kind({ ...calling, name: "caller", commands: { call: amount, end: result }, decide: { call, end } });

kind({
  ...calling,
  name: "probe",
  commands: { begin: nothing, set: nothing, ring: amount, end: result },
  decide: {
    begin: (_, __, { id }) => ({ events: [added(0)], messages: [{ kind: "probe", id: `${id}-peer`, command: "set" }] }),
    set,
    ring: call,
    end,
  },
  due,
});

// A diary adds one at a time, so few commands give it a long history.
kind({
  ...counter,
  name: "diary",
  decide: { add: (_, { by }) => ({ events: Array.from({ length: by }, () => added(1)) }) },
});

kind({ ...counter, name: "org", presence: t.object({}) });

const item = t.object({ value: t.integer(), org: t.nullable(t.ref("org")) });
kind({
  name: "org.item",
  state: item,
  initial: { value: 0, org: null },
  commands: { set: item },
  events: { set: item },
  decide: { set: (_, data) => ({ events: [{ type: "set", data }] }) },
  evolve: { set: (_, data) => data },
  indexes: [{ on: ["value"], with: ["org"] }],
  rollups: [{ name: "values", events: ["set"], numbers: ["value"], groupBy: ["value"], keep: { day: "2d" } }],
});
