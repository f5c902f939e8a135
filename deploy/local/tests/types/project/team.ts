// With ticket.ts, two correct kinds that refer to each other. ../ordinary.json has mistakes to make in them.

import { allow, kind, reject, t } from "berth";

export default kind({
  name: "team",
  state: t.object({ name: t.string(), last: t.integer(), open: t.integer(), office: t.object({ city: t.string() }) }),
  initial: { name: "", last: 0, open: 0, office: { city: "" } },
  commands: {
    move: t.object({ city: t.string() }),
    "next-number": t.object({ title: t.string() }),
    closed: t.object({ reason: t.enum(["done", "duplicate"]) }),
    dismiss: t.object({ ticket: t.string() }),
    expire: t.object({ after: t.nullable(t.string()) }),
  },
  internal: ["next-number", "closed"],
  events: { moved: t.object({ city: t.string() }), numbered: t.object({}), counted: t.object({ by: t.integer() }) },
  reply: t.nullable(t.integer()),
  rejections: ["same-city"],
  access: [allow.run(["move"], { in: "name" })],

  decide: {
    move(team, body) {
      if (team.office.city === body.city) return reject("same-city");
      return { events: [{ type: "moved", data: { ...body } }] };
    },
    "next-number": (team) => ({ events: [{ type: "numbered" }], reply: team.last + 1 }),
    closed() {
      return { events: [{ type: "counted", data: { by: -1 } }] };
    },
    dismiss(_, { ticket }, { run }) {
      run({ kind: "team.ticket", id: ticket, command: "close", body: { reason: "duplicate" } });
      return {};
    },
    expire(_, { after }, { id, now, query, tryRun }) {
      if (query("team.ticket", "children", { where: { "@parent": id }, limit: 1 }).length === 0) return {};
      const where = { title: { prefix: "Re: " }, until: null, status: { in: ["new", "open"] } } as const;
      const replies = query("team.ticket", "due", { where }).concat(query("team.ticket", "due"));
      const rows = query("team.ticket", "due", { where: { status: "open", until: { lt: now } }, limit: 50, after });
      const close = (id: string) => tryRun({ id, kind: "team.ticket", command: "close", body: { reason: "done" } });
      const closed = rows.filter((row) => row.state.title !== "" && close(row.id).rejected === undefined);
      return { reply: closed.length + replies.length };
    },
  },

  evolve: {
    moved: (team, { city }) => ({ ...team, office: { ...team.office, city } }),
    numbered: (team) => ({ ...team, last: team.last + 1 }),
    counted(team, { by }) {
      team.open += by;
    },
  },
});
