// A conversation. Its messages are the room's events, so the page follows the history instead of watching the state.

import { UnknownOutcomeError, type HistoryEvent } from "berth-client";
import { useCommand, useEntity } from "berth-client/react";
import { useEffect, useRef, useState, type SyntheticEvent } from "react";
import { person, reference, time } from "../format";
import type { Kinds } from "../kinds";
import { Empty, Failure, Waiting } from "../parts/notices";
import { useSession } from "../session";

type RoomEvent = HistoryEvent<Kinds["room"]>;

export function Room({ id }: { id: string }) {
  const room = useEntity(useSession().berth.room(id));
  if (room.state) return <Conversation id={id} />;
  if (room.version === undefined) return <Waiting live={room} />;
  return (
    <Empty title="There is no such conversation">
      <a href="#/support">All conversations</a>
    </Empty>
  );
}

function Conversation({ id }: { id: string }) {
  const { berth, principal } = useSession();
  const { events, error } = useEvents(id);
  const say = useCommand(berth.room(id), "say");
  const [draft, setDraft] = useState("");
  const [sent, setSent] = useState<{ text: string; after: number }>();
  const isSent = (event: RoomEvent) =>
    event.type === "said" &&
    event.version > sent!.after &&
    event.data.user === principal &&
    event.data.text === sent!.text;
  const unconfirmed = sent && !events.some(isSent) ? sent.text : undefined;
  const isUnknown = say.error instanceof UnknownOutcomeError;
  const log = useRef<HTMLDivElement>(null);
  useEffect(() => {
    // This runs at once, and again when a phone's keyboard takes some of the room.
    const observer = new ResizeObserver(() => log.current?.scrollTo(0, log.current.scrollHeight));
    observer.observe(log.current!);
    return () => observer.disconnect();
  }, [events, unconfirmed]);
  async function send(submission: SyntheticEvent) {
    submission.preventDefault();
    const text = draft.trim();
    if (text === "") return;
    setSent({ text, after: events.at(-1)?.version ?? 0 });
    setDraft("");
    if (!(await say.run({ text })).rejected) return;
    setSent(undefined);
    setDraft((typed) => typed || text);
  }
  return (
    <section className="card room">
      <header>
        <h2>Conversation {reference(id)}</h2>
        <a className="back" href="#/support">
          All conversations
        </a>
      </header>
      <div ref={log} role="log" aria-label="Messages" tabIndex={0}>
        {events.map((event) => (
          <Entry key={event.version} event={event} />
        ))}
        {unconfirmed && (
          <div className="message own unconfirmed">
            <p>{unconfirmed}</p>
            <span>{say.error ? "Not confirmed" : "Sending…"}</span>
          </div>
        )}
      </div>
      <Waiting live={{ loading: false, outage: undefined, error }} />
      {(unconfirmed || !isUnknown) && <Failure command={say} what="Your message" />}
      <form className="inline" onSubmit={send}>
        <input
          aria-label="Message"
          placeholder="Write a message"
          value={draft}
          onChange={(event) => setDraft(event.target.value)}
        />
        <button className="primary" disabled={say.pending || (isUnknown && unconfirmed !== undefined)}>
          Send
        </button>
      </form>
    </section>
  );
}

function Entry({ event }: { event: RoomEvent }) {
  const { principal } = useSession();
  if (event.type !== "joined" && event.type !== "said") return null;
  const isOwn = event.data.user === principal;
  const who = isOwn ? "You" : person(event.data.user);
  if (event.type === "joined") return <p className="joined">{`${who} joined`}</p>;
  return (
    <div className={isOwn ? "message own" : "message"}>
      <p>{event.data.text}</p>
      <span>{`${who} · ${time(event.time)}`}</span>
    </div>
  );
}

/** All events of a room. `follow` waits through outages, and yields each event once. */
function useEvents(id: string) {
  const room = useSession().berth.room(id);
  const [events, setEvents] = useState<RoomEvent[]>([]);
  const [error, setError] = useState<Error>();
  useEffect(() => {
    const stop = new AbortController();
    async function follow() {
      setEvents([]);
      for await (const event of room.follow({ signal: stop.signal })) setEvents((earlier) => [...earlier, event]);
    }
    follow().catch(setError);
    return () => stop.abort();
  }, [room]);
  return { events, error };
}
