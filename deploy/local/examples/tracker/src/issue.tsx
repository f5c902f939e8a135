// One issue, with its comments.

import { useEntity, useQuery } from "berth-client/react";
import { useState } from "react";
import { Action, Problem, problemOf } from "./action";
import type { Kinds } from "./kinds";
import { useSession } from "./session";
import { useMembers } from "./team";

type Edit = Kinds["org.issue"]["commands"]["edit"];
const STATUSES = ["todo", "doing", "done"] as const;

export function Issue({ org, id, isAdmin }: { org: string; id: string; isAdmin: boolean }) {
  const issue = useSession().berth.entity("org.issue", id);
  const { state, loading } = useEntity(issue);
  const members = useMembers(org);
  const [problem, setProblem] = useState("");
  const edit = (change: Edit) => problemOf(issue.edit(change), "You may not edit it.").then(setProblem);
  if (!state) return <p className="muted">{loading ? "Loading…" : "This issue does not exist."}</p>;
  return (
    <article>
      <h2>
        <code>{state.key}</code> {state.title}
      </h2>
      <div className="row">
        <select
          aria-label="Status"
          value={state.status}
          onChange={({ target }) => edit({ status: STATUSES[target.selectedIndex] })}
        >
          {STATUSES.map((status) => (
            <option key={status}>{status}</option>
          ))}
        </select>
        <select
          aria-label="Assignee"
          value={state.assignee ?? ""}
          onChange={({ target }) => edit({ assignee: target.value || null })}
        >
          <option value="">Nobody</option>
          {members.map((member) => (
            <option key={member.id} value={member.id}>
              {member.name}
            </option>
          ))}
        </select>
        {state.labels.map((label) => (
          <button
            key={label}
            className="label"
            onClick={() => edit({ labels: state.labels.filter((each) => each !== label) })}
          >
            {label} ×
          </button>
        ))}
        <Action
          label="Add label"
          run={(field) => issue.edit({ labels: [...new Set([...state.labels, field("label")])] })}
        >
          <input name="label" aria-label="Label" placeholder="Label" required maxLength={30} className="short" />
        </Action>
        {isAdmin && <Action label="Delete" run={() => issue.delete()} />}
      </div>
      <Problem text={problem} />
      <Comments
        issue={id}
        nameOf={(author) => members.find(({ user }) => user === author)?.name ?? "A former member"}
      />
    </article>
  );
}

function Comments({ issue, nameOf }: { issue: string; nameOf: (author?: string) => string }) {
  const { berth, principal } = useSession();
  const comments = useQuery(berth, "org.issue.comment", {
    where: [["@parent", "eq", issue]],
    order: "-@updated",
    states: true,
  });
  const write = (text: string) => berth.createEntity("org.issue.comment", "write", { text }, { prefix: `${issue}/` });
  return (
    <>
      <ul aria-label="Comments">
        {comments.data?.entities.toReversed().map(({ id, state }) => (
          <li key={id}>
            <span>
              <b>{nameOf(state?.author)}</b> {state?.text}
            </span>
            {state?.author === principal && (
              <Action label="Retract" run={() => berth.entity("org.issue.comment", id).retract()} />
            )}
          </li>
        ))}
      </ul>
      <Action label="Comment" run={(field) => write(field("text"))}>
        <input name="text" aria-label="Your comment" placeholder="Your comment" required maxLength={10_000} />
      </Action>
    </>
  );
}
