// One issue, with its comments.

import { useCommand, useCreate, useEntity, usePages } from "berth-client/react";
import { Action, Problem } from "./action";
import { COLUMNS } from "./card";
import type { Kinds } from "./kinds";
import { Avatar } from "./people";
import { useSession } from "./session";
import { useMembers } from "./team";

type Edit = Kinds["org.issue"]["commands"]["edit"];

export function Issue({ org, id, isAdmin }: { org: string; id: string; isAdmin: boolean }) {
  const issue = useSession().berth.entity("org.issue", id);
  const { state, loading } = useEntity(issue);
  const members = useMembers(org);
  const { run } = useCommand(issue, "edit");
  const edit = async (change: Edit) => void (await run(change));
  const close = (
    <a className="close" href={`#${org}`}>
      Close
    </a>
  );
  if (!state)
    return (
      <p className="muted">
        {loading ? "Loading…" : "This issue does not exist."} {close}
      </p>
    );
  return (
    <article>
      {close}
      <code>{state.key}</code>
      <h2>{state.title}</h2>
      <div className="row">
        <select
          aria-label="Status"
          value={state.status}
          onChange={({ target }) => edit({ status: COLUMNS[target.selectedIndex]?.status })}
        >
          {COLUMNS.map(({ status, title }) => (
            <option key={status} value={status}>
              {title}
            </option>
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
        {isAdmin && <Action label="Delete" run={() => issue.delete()} />}
      </div>
      <div className="row">
        {state.labels.map((label) => (
          <button
            key={label}
            className="label"
            onClick={() => edit({ labels: state.labels.filter((each) => each !== label) })}
          >
            {label} ×
          </button>
        ))}
        <Action label="Add label" run={(field) => edit({ labels: [...new Set([...state.labels, field("label")])] })}>
          <input name="label" aria-label="Label" placeholder="Label" required maxLength={30} className="short" />
        </Action>
      </div>
      <Comments
        issue={id}
        nameOf={(author) => members.find(({ user }) => user === author)?.name ?? "A former member"}
      />
    </article>
  );
}

function Comments({ issue, nameOf }: { issue: string; nameOf: (author?: string) => string }) {
  const { berth, principal } = useSession();
  const { rows, hasMore, loadingMore, loadMore, error } = usePages(
    berth,
    "org.issue.comment",
    {
      where: [["@parent", "eq", issue]],
      order: "-@updated",
      limit: 5,
      states: true,
    },
    {
      optimistic: (rows, { id, command, body }) =>
        command === "write" && id.startsWith(`${issue}/`)
          ? [{ id, state: { author: principal, text: body.text } }, ...rows]
          : rows,
    },
  );
  const { run } = useCreate(berth, "org.issue.comment", "write");
  const write = (text: string) => void run({ text }, { prefix: `${issue}/` });
  return (
    <section className="comments">
      <Action label="Comment" run={(field) => write(field("text"))}>
        <input name="text" aria-label="Your comment" placeholder="Your comment" required maxLength={10_000} />
      </Action>
      <Problem text={error?.message} />
      <ul aria-label="Comments">
        {rows.map(({ key, id, state, optimistic }) => (
          <li key={key}>
            <Avatar user={state?.author ?? ""} name={nameOf(state?.author)} />
            <p>
              <b>{nameOf(state?.author)}</b> <span>{state?.text}</span> {optimistic && <small>Sending…</small>}
            </p>
            {state?.author === principal && <Retract id={id} />}
          </li>
        ))}
      </ul>
      {hasMore && (
        <button className="more" disabled={loadingMore} onClick={loadMore}>
          Show older comments
        </button>
      )}
    </section>
  );
}

function Retract({ id }: { id: string }) {
  const { run } = useCommand(useSession().berth.entity("org.issue.comment", id), "retract");
  return <Action label="Retract" run={async () => void (await run())} />;
}
