// A chat for the tests of live pages. A post takes its number from its room in the same transaction, so a room's count always
// equals the number of its posts, and the highest number among them.

import { allow, kind, reject, t } from "berth";

const TEXT_LENGTH_MAX = 9000;
const OF_CLUB = { in: "@club.members" } as const;
const empty = t.object({});
const members = t.object({ members: t.array(t.string()) });
const post = t.object({ by: t.string(), text: t.string(), number: t.integer(), place: t.integer() });

kind({
  name: "club",
  state: members,
  initial: { members: [] },
  access: [allow.run(["found"], "new"), allow.run(["staff"], { in: "members" }), allow.read({ in: "members" })],
  shownState: ["members"],
  commands: { found: members, staff: members },
  events: { founded: members },
  decide: {
    found: (_, data) => ({ events: [{ type: "founded", data }] }),
    staff: (_, data) => ({ events: [{ type: "founded", data }] }),
  },
  evolve: { founded: (_, data) => data },
});

kind({
  name: "club.room",
  state: t.object({ count: t.integer() }),
  initial: { count: 0 },
  presence: t.object({ round: t.integer() }),
  broadcasts: { wave: t.object({ round: t.integer() }) },
  access: [allow.run(["open"], "new", OF_CLUB), allow.read(OF_CLUB), allow.signal(OF_CLUB)],
  shownState: ["count"],
  indexes: [{ on: ["@parent"] }],
  commands: { open: empty, next: empty },
  internal: ["next"],
  events: { opened: empty, numbered: empty },
  decide: {
    open: () => ({ events: [{ type: "opened" }] }),
    next: ({ count }) => ({ events: [{ type: "numbered" }], reply: count + 1 }),
  },
  evolve: { opened: (room) => room, numbered: ({ count }) => ({ count: count + 1 }) },
});

kind({
  name: "club.room.post",
  state: post,
  initial: { by: "", text: "", number: 0, place: 0 },
  access: [allow.run(["write"], "new", OF_CLUB), allow.run(["lift"], OF_CLUB), allow.read(OF_CLUB)],
  shownState: ["by", "text", "number", "place"],
  shownPast: true,
  indexes: [{ on: ["@parent", "number"] }, { on: ["@parent", "place"] }],
  commands: { write: t.object({ text: t.string({ maxLength: TEXT_LENGTH_MAX }) }), lift: t.object({ place: t.integer() }) },
  events: { set: post },
  decide: {
    write(_, { text }, { id, principal, run }) {
      const number = run<number>({ kind: "club.room", id: id.split("/").slice(0, 2).join("/"), command: "next" });
      if (text === "not second" && number === 2) return reject("too-early");
      return { events: [{ type: "set", data: { by: principal, text, number, place: number } }] };
    },
    lift: (old, { place }) => ({ events: [{ type: "set", data: { ...old, place } }] }),
  },
  evolve: { set: (_, data) => data },
});
