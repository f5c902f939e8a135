// Kinds for explained.py. A trip runs a command of its child, which accepts, rejects or throws.

import { kind, reject, t } from "berth";

const nothing = t.object({});

export const trip = kind({
  name: "trip",
  state: t.object({ changes: t.integer() }),
  initial: { changes: 0 },
  commands: { book: nothing, overbook: nothing, spoil: nothing, confirm: nothing },
  events: { changed: nothing },
  decide: {
    book(_state, _command, { id, run }) {
      run({ kind: "trip.leg", id: `${id}/out`, command: "hold" });
      return { events: [{ type: "changed" }], messages: [{ kind: "trip", id: "other", command: "confirm" }] };
    },
    overbook(_state, _command, { id, run }) {
      run({ kind: "trip.leg", id: `${id}/out`, command: "refuse" });
      return { events: [{ type: "changed" }] };
    },
    spoil(_state, _command, { id, run }) {
      run({ kind: "trip.leg", id: `${id}/out`, command: "fail" });
      return { events: [{ type: "changed" }] };
    },
    confirm: () => ({ events: [{ type: "changed" }] }),
  },
  evolve: { changed: ({ changes }) => ({ changes: changes + 1 }) },
});

export const leg = kind({
  name: "trip.leg",
  state: t.integer(),
  initial: 0,
  commands: { hold: nothing, refuse: nothing, fail: nothing },
  events: { held: nothing },
  rejections: ["sold-out"],
  decide: {
    hold: () => ({ events: [{ type: "held" }] }),
    refuse: () => reject("sold-out", "a private detail"),
    fail() {
      throw new Error("a private detail");
    },
  },
  evolve: { held: (count) => count + 1 },
});
