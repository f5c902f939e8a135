// Mistakes that the types of "berth" and "berth/test" must catch. `tsc` fails if a marked line compiles, or any other does not.

import { allow, decimal, kind, reject, t } from "berth";
import { equal, explore, scenario } from "berth/test";

const shape = {
  name: "book",
  state: t.object({ status: t.enum(["in", "out"]), reader: t.nullable(t.string()), note: t.optional(t.string()) }),
  commands: { lend: t.object({ reader: t.string() }), remind: t.object({}) },
  events: { lent: t.object({ reader: t.string() }), reminded: t.object({}) },
};
const initial = { status: "in", reader: null } as const;
const decide = { lend: () => ({}), remind: () => ({}) };
const evolve = { lent() {}, reminded() {} };
const valid = { ...shape, initial, decide, evolve };

const book = kind({
  ...valid,
  rejections: ["lent"],
  endpoints: ["mail"],
  decide: {
    lend(state, body, context) {
      // @ts-expect-error: the state has no such field
      void state.raeder;
      // @ts-expect-error: the field may be null
      void state.reader.length;
      // @ts-expect-error: the field may be missing
      void state.note.length;
      // @ts-expect-error: the body has no such field
      void body.days;
      // @ts-expect-error: this is no role of Berth
      context.hasRole("staff");
      return state.reader ? reject("lent") : { events: [{ type: "lent", data: body }] };
    },
    remind: () => ({ events: [{ type: "reminded" }], calls: [{ endpoint: "mail", answer: "remind" }] }),
  },
});

// @ts-expect-error: the rejection is not declared
kind({ ...valid, rejections: ["lent"], decide: { ...decide, lend: () => reject("lost") } });
kind({ ...valid, decide: { ...decide, lend: () => reject("lost") } });
// @ts-expect-error: there is no such event
kind({ ...valid, decide: { ...decide, lend: () => ({ events: [{ type: "lost" }] }) } });
// @ts-expect-error: the event needs its data
kind({ ...valid, decide: { ...decide, lend: () => ({ events: [{ type: "lent" }] }) } });
// @ts-expect-error: the data has a wrong type
kind({ ...valid, decide: { ...decide, lend: () => ({ events: [{ type: "lent", data: { reader: 1 } }] }) } });
// @ts-expect-error: a decision has `events`
kind({ ...valid, decide: { ...decide, lend: () => ({ event: { type: "reminded" } }) } });
// @ts-expect-error: decisions are not asynchronous
kind({ ...valid, decide: { ...decide, lend: async () => ({}) } });
// @ts-expect-error: the endpoint is not declared
kind({ ...valid, decide: { ...decide, lend: () => ({ calls: [{ endpoint: "mail" }] }) } });
const message = { kind: "reader", id: "ann", command: "add" };
// @ts-expect-error: the answer is no command
kind({ ...valid, decide: { ...decide, lend: () => ({ messages: [{ ...message, answer: "added" }] }) } });
// @ts-expect-error: a command has no function
kind({ ...valid, decide: { lend: () => ({}) } });
// @ts-expect-error: a function has no command
kind({ ...valid, decide: { ...decide, burn: () => ({}) } });
// @ts-expect-error: the reply is missing
kind({ ...valid, reply: t.integer() });
// @ts-expect-error: the reply has a wrong type
kind({ ...valid, reply: t.nullable(t.integer()), decide: { ...decide, lend: () => ({ reply: "7" }) } });

// @ts-expect-error: an event has no function
kind({ ...valid, evolve: { lent() {} } });
// @ts-expect-error: a function has no event
kind({ ...valid, evolve: { ...evolve, lost() {} } });
kind({ ...valid, stateVersion: 1, migrate: "replay", evolve: { ...evolve, lost: (state, { reader }) => ({ ...state, reader }) } });
// @ts-expect-error: the new state is incomplete
kind({ ...valid, evolve: { ...evolve, lent: (_, { reader }) => ({ reader }) } });
// @ts-expect-error: there is no such status
kind({ ...valid, evolve: { ...evolve, lent: (state) => ({ ...state, status: "lost" }) } });
// @ts-expect-error: the initial state is incomplete
kind({ ...valid, initial: { status: "in" } });
kind({ ...valid, stateVersion: 1, migrate: (old) => ({ status: "in", reader: old.name }) });
// @ts-expect-error: the migrated state is incomplete
kind({ ...valid, stateVersion: 1, migrate: (old) => ({ reader: old.name }) });

kind({ ...valid, due: () => ({ at: 1, command: "remind" }) });
// @ts-expect-error: the timer names no command
kind({ ...valid, due: () => ({ at: 1, command: "ring" }) });
// @ts-expect-error: the timer's command needs a body
kind({ ...valid, due: () => ({ at: 1, command: "lend" }) });
// @ts-expect-error: there is no such command
kind({ ...valid, internal: ["ring"] });
// @ts-expect-error: the rule names no command
kind({ ...valid, access: [allow.run(["burn"], "anyone")] });
// @ts-expect-error: the rule names no field
kind({ ...valid, access: [allow.read({ in: "owner" })] });
// @ts-expect-error: "new" is only for commands
allow.read("new");
kind({ ...valid, presence: t.object({ x: t.number() }), broadcasts: { cheer: t.string() }, access: [allow.signal("id")] });
// @ts-expect-error: the rule for signals names no field
kind({ ...valid, presence: t.number(), access: [allow.signal({ in: "owner" })] });
// @ts-expect-error: only an entity that exists has members
allow.signal("new");
// @ts-expect-error: a broadcast needs a schema
kind({ ...valid, broadcasts: { cheer: t.string } });
// @ts-expect-error: the index names no field
kind({ ...valid, indexes: [{ on: ["owner"] }] });
// @ts-expect-error: there is no such field
kind({ ...valid, shownState: ["owner"] });
// @ts-expect-error: there is no such event
kind({ ...valid, shownEvents: ["lost"] });
kind({ ...valid, access: [allow.read({ in: "reader" }).shows({ state: ["note"], events: ["lent"] })] });
kind({ ...valid, access: [allow.read("id").shows({ events: ["lent"] }), allow.read("anyone").shows({})] });
// @ts-expect-error: there is no such field to add
kind({ ...valid, access: [allow.read("id").shows({ state: ["owner"] })] });
// @ts-expect-error: there is no such event to add
kind({ ...valid, access: [allow.read("id").shows({ events: ["lost"] })] });
// @ts-expect-error: only a rule for reading shows more
allow.delete("id").shows({ state: ["note"] });
// @ts-expect-error: there is no such option
kind({ ...valid, index: [] });
// @ts-expect-error: there is no such limit
t.string({ max: 3 });
// @ts-expect-error: scripts have no timers
setTimeout(() => {}, 1);

// Literals keep their types in functions with and without parameters.
const size = t.object({ size: t.enum(["small", "large"]), sides: t.array(t.union([t.literal(1), t.literal(2)])) });
kind({
  name: "box",
  state: size,
  initial: { size: "small", sides: [1] },
  commands: { grow: t.object({}), shrink: t.object({}), resize: size },
  events: { grown: size, shrunk: size },
  reply: t.nullable(t.enum(["done"])),
  decide: {
    grow: () => ({ events: [{ type: "grown", data: { size: "large", sides: [2] } }], reply: "done" }),
    shrink: (box) => ({ events: [{ type: "shrunk", data: { ...box, size: "small" } }], reply: "done" }),
    resize(_, data) {
      return data.size === "small" ? reject("small") : { events: [{ type: "grown", data: { ...data, sides: [1] } }] };
    },
  },
  evolve: { grown: () => ({ size: "large", sides: [2] }), shrunk: (box) => ({ ...box, size: "small" }) },
  due: (box) => ({ at: 1, command: "resize", body: { ...box, size: "large" } }),
});

const test = scenario(book).when("remind").when("lend", { reader: "ann" }).thenRejected("lent");
// @ts-expect-error: there is no such command
test.when("burn");
// @ts-expect-error: the body is missing
test.when("lend");
// @ts-expect-error: there is no such rejection
test.thenRejected("lost");
// @ts-expect-error: there is no such event
test.thenEvents([{ type: "lost" }]);
// @ts-expect-error: there is no such status
equal(test.state.status, "lost");

explore(book).invariant("has a reader", ({ status, reader }) => status === "in" || reader !== null);
explore([book]).invariant("few loans", (all) => all.accepted(book, "lend").every(([, body]) => body.reader !== ""));
// @ts-expect-error: there is no such status
explore(book).invariant("not lost", ({ status }) => status !== "lost");
// @ts-expect-error: an invariant returns true or false
explore([book]).invariant("exists", (all) => all.get(book, "a"));

const MEMBER = { in: "@shelf.members" } as const;
const child = kind({
  ...valid,
  name: "shelf.book",
  rejections: ["lent"],
  erasing: ["remind"],
  access: [
    allow.run(["lend"], "new", MEMBER),
    allow.read(MEMBER, { in: "reader" }),
    allow.delete({ claim: "verified", value: "true" }, { claim: "email", in: "note" }),
  ],
  decide: {
    lend(_, { reader }, { run, read }) {
      const count = run<number>({ kind: "shelf", id: "a", command: "count", ifExists: true });
      // @ts-expect-error: the reply comes at once
      run({ kind: "shelf", id: "a", command: "count", answer: "remind" });
      // @ts-expect-error: the relative may not exist
      void read("shelf.reader", reader).name;
      return { reply: count + 1 };
    },
    remind: () => ({ erase: true }),
  },
});
// @ts-expect-error: there is no such command
kind({ ...valid, erasing: ["burn"] });
// @ts-expect-error: the state has no such field
kind({ ...valid, access: [allow.read(MEMBER, { in: "raeder" })] });
// @ts-expect-error: a new entity has nothing to read
allow.read(MEMBER, "new");
scenario(child).givenRelative("shelf/test", {}).when("remind").thenRejectedByRelative("full");

const bill = t.object({ total: t.decimal(2), due: t.nullable(t.time()) });
kind({
  ...valid,
  state: bill,
  initial: { total: "0.00", due: null },
  shownState: ["total"],
  evolve: { ...evolve, lent: (old) => ({ ...old, total: decimal.round(decimal.multiply(old.total, "1.19"), 2) }) },
});
// @ts-expect-error: a decimal is text
kind({ ...valid, state: bill, initial: { total: 0, due: null } });
// @ts-expect-error: a time is text
kind({ ...valid, state: bill, initial: { total: decimal.add(), due: Date.now() } });
t.decimal(2, { minimum: decimal.multiply("1.5", 2, 3), maximum: ["2", "9"].reduce(decimal.multiply) });
// @ts-expect-error: a quotient needs its digits
decimal.divide("1", 3);
// @ts-expect-error: a decimal needs its scale
t.decimal();
// @ts-expect-error: a time has its own format
t.time({ format: "date" });
// @ts-expect-error: the result is text
Math.abs(decimal.subtract("1.00", "0.50"));
// @ts-expect-error: a missing amount is no zero
decimal.compare(null, 0);
