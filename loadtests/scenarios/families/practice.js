// The kinds of bookings.py, which writes release.js. Each state version stores rooms and addresses with another prefix, so a query
// would miss every entity that is not migrated yet.

import { kind, reject, t } from "berth";
import { stateVersion } from "./release.js";

const HOUR = 3600_000;
const WEEK = 7 * 24 * HOUR;
const PATIENT = "practice.patient";
const VISIT = "practice.patient.visit";
const ROWS_PER_STEP = 50;
const anything = t.record(t.any());

const stored = (text) => `${stateVersion}:${text}`;
const migrated = (text) => stored(text.slice(text.indexOf(":") + 1));
const set = (data) => ({ events: [{ type: "set", data }] });
const times = (count, action) => Array.from({ length: count }, (_, number) => action(number));

function define(name, state, initial, decide, rest = {}) {
  const commands = Object.fromEntries(Object.keys(decide).map((command) => [command, anything]));
  const evolve = { set: (old, data) => ({ ...old, ...data }) };
  kind({ name, state: t.object(state), initial, commands, events: { set: anything }, decide, evolve, ...rest });
}

/** Visits last half an hour. */
function isTaken({ id, query }, room, start) {
  const where = { room, start: { gt: start - HOUR / 2, lt: start + HOUR / 2 } };
  return query(VISIT, "room", { where, limit: 2 }).some((row) => row.id !== id);
}

/** Gives the patient `count` visits, `interval` apart. */
function series({ id, run }, command, { room, start, count }, interval) {
  times(count, (number) => run({ kind: VISIT, id: `${id}/${number}`, command, body: { room, start: start + number * interval } }));
  return set({});
}

define("practice", {}, {}, { found: () => set({}) });

define(
  PATIENT,
  { email: t.string() },
  { email: "" },
  {
    register(_, { email }, { id, query }) {
      const holders = query(PATIENT, "email", { where: { email: stored(email) }, limit: 2 });
      return holders.some((row) => row.id !== id) ? reject("taken") : set({ email: stored(email) });
    },
    "book-weekly": (_, body, context) => series(context, "book", body, WEEK),
    import: (_, body, context) => series(context, "import", body, HOUR),
    // These three only cause work.
    fetch: (_, { count }, { query }) => ({ reply: query(VISIT, "room", count ? { limit: count } : {}).length }),
    scan: (_, { count }, { query }) => ({ reply: times(count, () => query(VISIT, "room", { where: { shifts: -1 } })).length }),
    peek: (_, { count }, { root, read }) => ({ reply: times(count, () => read("practice", root)).length }),
  },
  { stateVersion, migrate: ({ email }) => ({ email: migrated(email) }), indexes: [{ name: "email", on: ["@tenant", "email"] }] },
);

define(
  VISIT,
  { room: t.string(), start: t.integer(), shifts: t.integer() },
  { room: "", start: 0, shifts: 0 },
  {
    import: (_, { room, start }) => set({ room: stored(room), start }),
    book: (_, { room, start }, context) => (isTaken(context, stored(room), start) ? reject("taken") : set({ room: stored(room), start })),
    shift: ({ room, start, shifts }, { by }, context) =>
      isTaken(context, room, start + by) ? reject("taken") : set({ start: start + by, shifts: shifts + 1 }),
  },
  {
    stateVersion,
    migrate: (old) => ({ ...old, room: migrated(old.room) }),
    indexes: [{ name: "room", on: ["@tenant", "room", "start"], with: ["shifts"] }],
  },
);

// It postpones all visits. The latest go first, so each moves behind the position.
define(
  "practice.job",
  { after: t.nullable(t.string()), shifted: t.integer(), isDone: t.boolean() },
  { after: null, shifted: 0, isDone: false },
  {
    step({ after, shifted }, { by }, { id, query, tryRun }) {
      const rows = query(VISIT, "room", { descending: true, after, limit: ROWS_PER_STEP });
      if (rows.length === 0) return set({ isDone: true });
      const moved = rows.filter((row) => !tryRun({ kind: VISIT, id: row.id, command: "shift", body: { by } }).rejected);
      const messages = [{ kind: "practice.job", id, command: "step", body: { by } }];
      return { ...set({ after: rows.at(-1).position, shifted: shifted + moved.length }), messages };
    },
  },
);
