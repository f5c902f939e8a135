// Kinds with unique fields whose schemas have no room for the id of a journey.

import { kind, reject, t } from "berth";

const nothing = t.object({});

function holder(name, value, none = null) {
  const stored = t.nullable(typeof none === "string" ? t.string() : value);
  kind({
    name,
    state: t.object({ wanted: stored, held: stored }),
    initial: { wanted: none, held: none },
    commands: {
      create: t.object({ value, shift: t.string({ pattern: "^\\d\\d:\\d\\d$" }) }),
      claimed: t.object({ outcome: t.outcome() }),
      work: nothing,
    },
    internal: ["claimed"],
    unique: [{ field: "held", claimedFrom: "wanted", answer: "claimed" }],
    events: { wanted: t.object({ value }), granted: nothing, refused: nothing, worked: nothing },
    decide: {
      create: (_, { value }) => ({ events: [{ type: "wanted", data: { value } }] }),
      claimed: (_, { outcome }) => ({ events: [{ type: outcome.rejected ? "refused" : "granted" }] }),
      work: ({ held }) => (held ? { events: [{ type: "worked" }] } : reject("no-value")),
    },
    evolve: {
      wanted: (state, { value }) => ({ ...state, wanted: value }),
      granted: ({ wanted }) => ({ wanted: none, held: wanted }),
      refused: (state) => ({ ...state, wanted: none }),
      worked: (state) => state,
    },
  });
}

holder("phone", t.string({ pattern: "^\\[06\\]\\d{8}(-[A-F]+)?$" }));
holder("handle", t.string({ maxLength: 10, examples: ["ann"] }), "");
holder("badge", t.integer({ minimum: 1, maximum: 999_999_999 }));
