// An organization's issues. One live query searches them, filters them, and brings their assignees along.

import type { Condition } from "berth-client";
import { useQuery } from "berth-client/react";
import { useState } from "react";
import { Action, Problem } from "./action";
import { useSession } from "./session";

export function Issues({ org }: { org: string }) {
  const { berth } = useSession();
  const [words, setWords] = useState("");
  const [label, setLabel] = useState("");
  const where: Condition[] = [
    ["@tenant", "eq", org],
    ["title", "has", words],
  ];
  if (label) where.push(["labels[]", "eq", label]);
  const { data, error } = useQuery(berth, "org.issue", {
    where,
    order: "-@updated",
    states: true,
    include: ["assignee"],
  });
  const nameOf = (member: string | null | undefined) => data?.included?.find(({ id }) => id === member)?.state.name;
  return (
    <>
      <NewIssue org={org} />
      <div className="row" role="search">
        <input
          type="search"
          aria-label="Search"
          placeholder="Search the titles"
          maxLength={100}
          value={words}
          onChange={({ target }) => setWords(target.value)}
        />
        {label && <button onClick={() => setLabel("")}>{label} ×</button>}
      </div>
      <Problem text={error?.message} />
      <ul aria-label="Issues">
        {data?.entities.map(({ id, state }) => (
          <li key={id}>
            <code>{state?.key}</code>
            <span>
              <a href={`#${id}`}>{state?.title}</a>
              {state?.labels.map((each) => (
                <button key={each} className="label" onClick={() => setLabel(each)}>
                  {each}
                </button>
              ))}
            </span>
            <small>{nameOf(state?.assignee)}</small>
            <b className={`status ${state?.status}`}>{state?.status}</b>
          </li>
        ))}
      </ul>
      {data?.entities.length === 0 && <p className="muted">No issues.</p>}
      {data?.next && <p className="muted">Search to find older issues.</p>}
    </>
  );
}

function NewIssue({ org }: { org: string }) {
  const { berth } = useSession();
  const projects = useQuery(berth, "org.project", { where: [["@parent", "eq", org]], states: true }).data?.entities;
  if (!projects?.length) return projects && <p className="muted">Add a project to open its first issue.</p>;
  const open = (project: string, title: string) =>
    berth.createEntity("org.issue", "open", { project, title }, { prefix: `${org}/` });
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
