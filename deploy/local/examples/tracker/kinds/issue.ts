// An issue. Opening one costs a credit, and gives it the next number of its project.

import { allow, kind, reject, t } from "berth";
import { ADMIN, MEMBER, line, orgOf } from "./shared.ts";

const status = t.enum(["todo", "doing", "done"]);
const labels = t.array(t.string({ minLength: 1, maxLength: 30 }), { maxItems: 10 });
const assignee = t.nullable(t.ref("org.member"));
const opened = t.object({ key: t.string(), title: t.string() });
const edit = t.object({
  title: t.optional(line),
  status: t.optional(status),
  labels: t.optional(labels),
  assignee: t.optional(assignee),
});

export default kind({
  name: "org.issue",
  state: t.object({ key: t.string(), title: t.string(), status, labels, assignee }),
  initial: { key: "", title: "", status: "todo", labels: [], assignee: null },
  access: [allow.run(["open"], "new", MEMBER), allow.read(MEMBER), allow.run(["edit"], MEMBER), allow.delete(ADMIN)],
  shownState: ["key", "title", "status", "labels", "assignee"],
  shownEvents: ["opened", "edited"],
  indexes: [{ on: ["@tenant", "@updated"], with: ["key", "title", "status", "labels[]", "assignee"] }],
  commands: { open: t.object({ project: t.string({ pattern: "^[A-Z]{2,5}$" }), title: line }), edit },
  events: { opened, edited: edit },

  decide: {
    open(_, { project, title }, { id, run }) {
      run({ kind: "org.billing", id: `${orgOf(id)}/plan`, command: "spend" });
      const number = run({ kind: "org.project", id: `${orgOf(id)}/${project}`, command: "number", ifExists: true });
      return { events: [{ type: "opened", data: { key: `${project}-${number}`, title } }] };
    },
    edit: (_, data, { read }) =>
      data.assignee && !read("org.member", data.assignee)
        ? reject("no-member")
        : { events: [{ type: "edited", data }] },
  },

  evolve: { opened: (issue, data) => ({ ...issue, ...data }), edited: (issue, data) => ({ ...issue, ...data }) },
});
