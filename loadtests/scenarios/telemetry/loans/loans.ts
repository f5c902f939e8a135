// Kinds for test_decisions.py. Each cause of a decision can be made to run any of the commands without arguments.

import { kind, reject, t } from "berth";

const nothing = t.object({});
const next = t.object({ command: t.string() });
const timer = t.object({ at: t.integer(), command: t.string() });
const idle = { at: 0, command: "" };

export const loan = kind({
  name: "loan",
  state: timer,
  initial: idle,
  endpoints: ["bank"],
  commands: {
    accept: nothing,
    decline: nothing,
    crash: nothing,
    pay: nothing,
    chat: nothing,
    paid: t.object({ result: t.callResult() }),
    count: t.object({ rounds: t.integer() }),
    run: next,
    message: next,
    timer: next,
    misspell: nothing,
  },
  internal: ["paid"],
  events: { set: timer },
  rejections: ["no-credit"],
  decide: {
    accept(_state, _command, { id }) {
      console.error(`said by ${id}`);
      return { events: [{ type: "set", data: idle }] };
    },
    decline: () => reject("no-credit", "zanzibar"),
    crash() {
      throw new Error("zanzibar");
    },
    pay: (_state, _command, { id }) => ({
      events: [{ type: "set", data: idle }],
      calls: [{ endpoint: "bank", path: "/zanzibar", body: { id, note: "zanzibar" }, answer: "paid" }],
    }),
    paid: () => ({ events: [{ type: "set", data: idle }] }),
    chat() {
      for (let line = 0; line < 1500; line++) console.debug(line);
      console.error("after the chatter");
      return {};
    },
    count(_state, { rounds }) {
      let sum = 0;
      for (let round = 0; round < rounds; round++) sum += round;
      return { reply: sum };
    },
    run(_state, { command }, { id, run }) {
      run({ kind: "loan.rate", id: `${id}/1`, command });
      return { events: [{ type: "set", data: idle }] };
    },
    message: (_state, { command }, { id }) => ({
      events: [{ type: "set", data: idle }],
      messages: [{ kind: "loan", id, command }],
    }),
    timer: (_state, { command }, { now }) => ({ events: [{ type: "set", data: { at: now, command } }] }),
    misspell: (_state, _command, { id }) => ({
      events: [{ type: "set", data: idle }],
      messages: [{ kind: "loan", id, command: "count", body: { rounds: "zanzibar" } }],
    }),
  },
  evolve: { set: (_state, data) => data },
  due: ({ at, command }) => (at > 0 ? { at, command: command as "accept" } : null),
});

export const rate = kind({
  name: "loan.rate",
  state: t.integer(),
  initial: 0,
  commands: { accept: nothing, decline: nothing, crash: nothing },
  events: { raised: nothing },
  rejections: ["no-credit"],
  decide: {
    accept(_state, _command, { id }) {
      console.error(`said by ${id}`);
      return { events: [{ type: "raised" }] };
    },
    decline: () => reject("no-credit", "zanzibar"),
    crash() {
      throw new Error("zanzibar");
    },
  },
  evolve: { raised: (count) => count + 1 },
});
