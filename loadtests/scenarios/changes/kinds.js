// The kinds of loadtests/harness/programs/changes as scripts. One file serves all releases: the test generates
// release.js, which lists the kinds that have had their change.
import { allow, decimal, kind, t } from "berth";
import { changed, hasRetention } from "./release.js";

const nothing = t.object({});
const address = t.object({ email: t.string() });
const extra = { extra: t.optional(t.integer()) };
const entryFields = { token: t.integer(), amount: t.integer(), peer: t.string(), times: t.integer(), padding: t.string() };

/** Defines a kind from the shared members and its own part, which is `before` or `after` its change. */
function define(change, before, after) {
  const name = `script.${change}`;
  const part = changed.includes(change) ? after : before;
  const { fields, initial, input, evolve, indexed, ringingTotal = 1_000_000, ...declarations } = part;
  const entry = t.object({ ...entryFields, ...input });
  const shown = {
    count: t.integer(),
    total: t.integer(),
    peer: t.nullable(t.ref(name)),
    email: t.nullable(t.string()),
    wanted: t.nullable(t.string()),
    finished: t.boolean(),
    rung: t.boolean(),
    ...fields,
  };

  kind({
    name,
    state: t.object({ checksum: t.integer(), ...shown }),
    initial: { checksum: 0, count: 0, total: 0, peer: null, email: null, wanted: null, finished: false, rung: false, ...initial },
    commands: {
      record: entry,
      finish: address,
      read: t.object({ id: t.string() }),
      query: t.object({ index: t.string() }),
      claimed: t.object({ outcome: t.outcome() }),
      ring: nothing,
    },
    internal: ["claimed", "ring"],
    events: { recorded: entry, finished: address, granted: nothing, refused: nothing, rung: nothing },
    indexes: [{ name: "total", on: ["@tenant", "total"], with: ["peer"] }, ...(indexed ? [{ name: "own", on: ["@tenant", indexed] }] : [])],
    access: [allow.run(["record"], "new"), allow.run(["record", "read", "query"], "anyone"), allow.read("anyone")],
    shownState: Object.keys(shown),
    shownPast: true,
    decide: {
      record: (_, data) => ({ events: Array.from({ length: data.times }, () => ({ type: "recorded", data })), reply: data }),
      finish: (_, data) => ({ events: [{ type: "finished", data }, ...(part.unique ? [] : [{ type: "granted" }])] }),
      read: (_, { id }, { read }) => ({ reply: read(name, id) }),
      query: (_, { index }, { query }) => ({ reply: query(name, index, {}).map(({ id, state }) => ({ id, state })) }),
      claimed: (_, { outcome }) => ({ events: [{ type: outcome.rejected ? "refused" : "granted" }] }),
      ring: () => ({ events: [{ type: "rung" }] }),
    },
    evolve: {
      recorded: (state, data) => ({
        ...state,
        count: state.count + 1,
        total: state.total + data.amount,
        checksum: (state.checksum * 31 + data.token) % 1_000_000_007,
        peer: data.peer,
        ...evolve?.(state, data),
      }),
      finished: (state, { email }) => ({ ...state, finished: true, wanted: email }),
      granted: (state) => ({ ...state, email: state.wanted, wanted: null }),
      refused: (state) => ({ ...state, wanted: null }),
      rung: (state) => ({ ...state, rung: true }),
    },
    due: ({ finished, rung, total }) => (finished && !rung && total >= ringingTotal ? { at: 1, command: "ring" } : null),
    ...(hasRetention ? { retention: { last: 6 } } : {}),
    ...declarations,
  });
}

/** A part with one indexed field, whose next value is `next(value, entry)`. */
const field = (name, schema, initial, next) => ({
  fields: { [name]: schema },
  initial: { [name]: initial },
  evolve: (state, entry) => ({ [name]: next(state[name], entry) }),
  indexed: name,
});

/** A part that keeps a line for each of the last three entries. */
const lines = (fields, lineOf) => ({
  fields: { lines: t.array(t.object({ token: t.integer(), ...fields })) },
  initial: { lines: [] },
  evolve: (state, entry) => ({ lines: [lineOf(entry), ...state.lines.slice(0, 2)] }),
});

const levels = (values) => ({ ...field("level", t.enum(values), "low", (_, { level }) => level), input: { level: t.enum(values) } });
const text = (name) => field(name, t.string(), "", (_, { token }) => String(token));
const migration = (migrate) => ({ stateVersion: 1, migrate });
const without = (state, name) => Object.fromEntries(Object.entries(state).filter(([key]) => key !== name));

kind({
  name: "script",
  state: nothing,
  initial: {},
  commands: { open: nothing },
  events: { opened: nothing },
  decide: { open: () => ({ events: [{ type: "opened" }] }) },
  evolve: { opened: (state) => state },
});

define("default", {}, { ...field("points", t.integer({ default: 7 }), 7, (points, entry) => points + (entry.extra ?? 0)), input: extra });
define("nested", lines({}, ({ token }) => ({ token })), {
  ...lines({ weight: t.integer({ default: 7 }) }, (entry) => ({ token: entry.token, weight: entry.extra ?? 7 })),
  input: extra,
});
define("event-field", {}, { input: extra, evolve: ({ total }, entry) => ({ total: total + entry.amount + (entry.extra ?? 0) }) });
define("enum", levels(["low", "high"]), levels(["low", "high", "urgent"]));
define("rename", text("label"), { ...text("title"), ...migration(({ label, ...rest }) => ({ ...rest, title: label })) });
define("decimal", field("price", t.integer(), 0, (price, { amount }) => price + amount), {
  ...field("price", t.decimal(2), "0.00", (price, { amount }) => decimal.add(price, amount)),
  ...migration((old) => ({ ...old, price: old.price.toFixed(2) })),
});
define("index", {}, { indexed: "count" });
define("unique", {}, { unique: [{ field: "email", claimedFrom: "wanted", answer: "claimed" }] });
define("due", {}, { ringingTotal: 0 });
define("removal", text("legacy"), migration((old) => without(old, "legacy")));
