// A support room, which only its members read. Staff learn of it by mail, and may join it.

import { allow, kind, reject, t } from "berth";
import { settings } from "./settings.ts";
import { STAFF, bytesOf, isPlain, mail } from "./shared.ts";

const MEMBER = { in: "members" } as const;

export default kind({
  name: "room",
  state: t.object({ members: t.array(t.string()) }),
  initial: { members: [] },
  access: [allow.run(["open"], "new"), allow.run(["join"], STAFF), allow.run(["say"], MEMBER), allow.read(MEMBER)],
  shownState: ["members"],
  shownEvents: ["joined", "said"],
  indexes: [{ on: ["members[]", "@updated"] }],
  endpoints: ["mail"],
  commands: {
    open: t.object({}, { description: "Opens a room for a question to the staff. Use a generated id." }),
    join: t.object({}, { description: "Joins a room. For staff." }),
    say: t.object({ text: t.string() }, { description: "Writes a message to the members of a room." }),
  },
  events: { joined: t.object({ user: t.string() }), said: t.object({ user: t.string(), text: t.string() }) },
  rejections: ["bad-room", "no-room", "too-long"],

  decide: {
    open(_room, _body, { id, principal: user }) {
      if (!isPlain(id)) return reject("bad-room", "use an id of up to 64 letters, digits or hyphens");
      return { events: [{ type: "joined", data: { user } }], calls: [mail(settings.staffEmail, "New room", id)] };
    },
    join({ members }, _, { principal: user }) {
      if (members.length === 0) return reject("no-room", "nobody has opened this room");
      return { events: [{ type: "joined", data: { user } }] };
    },
    say(_, { text }, { principal: user }) {
      if (bytesOf(text) > 4000) return reject("too-long", "use up to 4,000 bytes");
      return { events: [{ type: "said", data: { user, text } }] };
    },
  },

  evolve: {
    joined: ({ members }, { user }) => ({ members: [...new Set([...members, user])].toSorted() }),
    said: (room) => room,
  },
});
