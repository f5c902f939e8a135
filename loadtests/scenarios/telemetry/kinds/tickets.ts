// A kind for the tests of telemetry. It stores, quotes and throws its holder, which must not get into any telemetry.

import { kind, reject, t } from "berth";

const nothing = t.object({});

export const ticket = kind({
  name: "ticket",
  state: t.object({ holder: t.string() }),
  initial: { holder: "" },
  indexes: [{ on: ["holder"] }],
  commands: { issue: t.object({ holder: t.string() }), stamp: nothing, decline: nothing, tear: nothing },
  events: { issued: t.object({ holder: t.string() }) },
  rejections: ["taken"],
  decide: {
    issue: (_state, data) => ({ events: [{ type: "issued", data }] }),
    stamp() {
      console.warn("stamped twice");
      return {};
    },
    decline: ({ holder }) => reject("taken", `it belongs to ${holder}`),
    tear({ holder }) {
      throw new Error(`${holder} has torn it`);
    },
  },
  evolve: { issued: (_state, { holder }) => ({ holder }) },
});
