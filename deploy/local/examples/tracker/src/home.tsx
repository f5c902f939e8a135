// The user's organizations and invitations. Both queries go across all families, and find only what the user may read.

import { useEntity, useQuery } from "berth-client/react";
import { Action, Problem } from "./action";
import { useSession } from "./session";

const orgOf = (id: string) => id.slice(0, id.indexOf("/"));

export function Home() {
  const { berth, principal, email } = useSession();
  const memberships = useQuery(berth, "org.member", { where: [["user", "eq", principal]] });
  const invitations = useQuery(berth, "org.invitation", { where: [["email", "eq", email]], states: true });
  return (
    <main className="narrow">
      <h1>Your organizations</h1>
      <Problem text={(memberships.error ?? invitations.error)?.message} />
      <ul>
        {memberships.data?.entities.map(({ id }) => (
          <OrgLink key={id} id={orgOf(id)} />
        ))}
        {invitations.data?.entities.map(({ id, state }) => (
          <li key={id}>
            <span>
              You are invited to <b>{orgOf(id)}</b> as {state?.role}.
            </span>
            <Action label="Accept" run={() => berth.entity("org.invitation", id).accept()} />
            <Action label="Decline" run={() => berth.entity("org.invitation", id).discard()} />
          </li>
        ))}
      </ul>
      <h2>New organization</h2>
      <Action
        label="Found it"
        forbidden="That short name is taken."
        run={(field) => berth.org(field("id")).found({ name: field("name") })}
      >
        <input name="name" aria-label="Name" placeholder="Name" required maxLength={200} />
        <input name="id" aria-label="Short name" placeholder="short-name" required pattern="[a-z0-9\-]{2,40}" />
      </Action>
    </main>
  );
}

function OrgLink({ id }: { id: string }) {
  const { state } = useEntity(useSession().berth.org(id));
  return (
    <li>
      <a href={`#${id}`}>{state?.name ?? id}</a>
    </li>
  );
}
