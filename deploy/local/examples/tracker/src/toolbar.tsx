// Above the board: a form for a new issue, and the filter.

import { useCreate, useQuery } from "berth-client/react";
import { Action } from "./action";
import { useSession } from "./session";

type Filter = { words: string; label: string };

export function Toolbar({ org, filter, onFilter }: { org: string; filter: Filter; onFilter: (next: Filter) => void }) {
  return (
    <div className="toolbar">
      <NewIssue org={org} />
      <div className="row" role="search">
        <input
          type="search"
          aria-label="Search"
          placeholder="Search the titles"
          maxLength={100}
          value={filter.words}
          onChange={({ target }) => onFilter({ ...filter, words: target.value })}
        />
        {filter.label && <button onClick={() => onFilter({ ...filter, label: "" })}>{filter.label} ×</button>}
      </div>
    </div>
  );
}

function NewIssue({ org }: { org: string }) {
  const { berth } = useSession();
  const projects = useQuery(berth, "org.project", { where: [["@parent", "eq", org]], states: true }).data?.entities;
  const { run } = useCreate(berth, "org.issue", "open");
  if (!projects?.length) return projects && <p className="muted">Add a project to open its first issue.</p>;
  const open = async (project: string, title: string) => void (await run({ project, title }, { prefix: `${org}/` }));
  return (
    <Action label="Open" run={(field) => open(field("project"), field("title"))}>
      <select name="project" aria-label="Project of the issue">
        {projects.map(({ id }) => (
          <option key={id}>{id.split("/")[1]}</option>
        ))}
      </select>
      <input name="title" aria-label="Title" placeholder="Title of a new issue" required maxLength={200} />
    </Action>
  );
}
