// The user's support rooms, beside the one that is open. Customers open rooms, and staff join them.

import { useCommand, useCreate, useQuery } from "berth-client/react";
import { useEffect } from "react";
import { go } from "../browser";
import { person, reference, time } from "../format";
import { Heading } from "../parts/heading";
import { Empty, Failure, Waiting } from "../parts/notices";
import { useMailbox } from "../provider";
import { useSession } from "../session";
import { Room } from "./room";

/** The shop's `staff_email`, which gets the id of each new room. */
const STAFF_EMAIL = "staff@example.com";

export function Support({ id }: { id: string | undefined }) {
  const { berth, principal, isStaff } = useSession();
  const rooms = useQuery(berth, "room", { where: [["members[]", "eq", principal]], order: "-@updated", states: true });
  const others = (members: string[] = []) => members.filter((member) => member !== principal).map(person);
  return (
    <>
      <Heading>Support</Heading>
      <div className={id ? "support open" : "support"}>
        <div className="stack rooms">
          {!isStaff && <Open />}
          {isStaff && rooms.data && <Unanswered joined={rooms.data.entities.map((room) => room.id)} />}
          <Waiting live={rooms} />
          <ul className="card rows">
            {rooms.data?.entities.map((room) => (
              <li key={room.id}>
                <a href={`#/support/${room.id}`} aria-current={room.id === id ? "page" : undefined}>
                  <strong>{others(room.state?.members).join(", ") || "Waiting for staff"}</strong>
                  <span className="muted">{`${reference(room.id)} · ${time(room.fields?.["@updated"])}`}</span>
                </a>
              </li>
            ))}
          </ul>
        </div>
        {id ? (
          <Room key={id} id={id} />
        ) : (
          <Empty title={isStaff ? "Help a customer" : "How can we help?"}>
            <p>{isStaff ? "New conversations appear here by themselves." : "Ask us about an order, or about tea."}</p>
          </Empty>
        )}
      </div>
    </>
  );
}

function Open() {
  const open = useCreate(useSession().berth, "room", "open");
  const opened = open.outcome?.ok ? open.outcome.id : undefined;
  useEffect(() => {
    if (opened) go(`support/${opened}`);
  }, [opened]);
  return (
    <>
      <button className="primary" disabled={open.pending} onClick={() => open.run()}>
        New conversation
      </button>
      <Failure command={open} what="The conversation" />
    </>
  );
}

/** Only members can read a room, so staff learn of new ones from their mail. */
function Unanswered({ joined }: { joined: string[] }) {
  const waiting = useMailbox(STAFF_EMAIL).filter((id) => !joined.includes(id));
  return (
    <ul className="card rows">
      {waiting.map((id) => (
        <Invitation key={id} id={id} />
      ))}
    </ul>
  );
}

function Invitation({ id }: { id: string }) {
  const join = useCommand(useSession().berth.room(id), "join");
  async function enter() {
    if ((await join.run()).ok) go(`support/${id}`);
  }
  return (
    <li className="invitation">
      <span>
        <strong>A customer is waiting</strong>
        <span className="muted">{reference(id)}</span>
      </span>
      <button className="secondary" aria-label={`Join ${reference(id)}`} disabled={join.pending} onClick={enter}>
        Join
      </button>
      <Failure command={{ ...join, retry: enter }} what="Joining" />
    </li>
  );
}
