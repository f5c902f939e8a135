import { kind, reject, t } from "berth";

const reason = t.enum(["done", "duplicate"]);

export default kind({
  name: "team.ticket",
  state: t.object({ status: t.enum(["new", "open", "closed"]), title: t.string(), until: t.nullable(t.integer()) }),
  initial: { status: "new", title: "", until: null },
  commands: { open: t.object({ title: t.string() }), close: t.object({ reason }) },
  events: { opened: t.object({ title: t.string(), until: t.integer() }), closed: t.object({}) },
  indexes: [
    { on: ["status"] },
    { name: "due", on: ["@tenant", "status", "until"], with: ["title"] },
    { name: "children", on: ["@parent"] },
  ],
  stateVersion: 1,
  migrate: (old) => ({ status: "open", title: String(old.name), until: null }),

  decide: {
    open(ticket, { title }, { id, now, read, run }) {
      const team = id.split("/")[0];
      if (ticket.status !== "new" || read("team", team)?.open === 100) return reject("refused");
      const number = run<number>({ kind: "team", id: team, command: "next-number", body: { title } });
      return { events: [{ type: "opened", data: { title, until: now + 1000 } }], reply: number };
    },
    close: (_, { reason }, { root }) => ({
      events: [{ type: "closed" }],
      messages: [{ kind: "team", id: root, command: "closed", body: { reason } }],
    }),
  },

  evolve: {
    opened: (ticket, data) => ({ ...ticket, ...data, status: "open" }),
    closed: (ticket) => ({ ...ticket, status: "closed", until: null }),
  },

  due: ({ until }) => (until === null ? null : { at: until, command: "close", body: { reason: "done" } }),
});
