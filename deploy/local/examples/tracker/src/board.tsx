// An organization's issues as cards in three columns. A drag is presence while it lasts, and one command at the drop.

import type { Condition, OptimisticRows } from "berth-client";
import { usePages, usePresence } from "berth-client/react";
import { useState } from "react";
import { Problem, problemOf } from "./action";
import { CardFace, COLUMNS, type Card } from "./card";
import { useDrag, type Place } from "./drag";
import type { Kinds } from "./kinds";
import { Avatar, Cursor, Online, useColors } from "./people";
import { useSession } from "./session";
import { useMembers } from "./team";
import { Toolbar } from "./toolbar";

export function Board({ org, name, open }: { org: string; name: string; open: string | undefined }) {
  const { berth, principal } = useSession();
  const [filter, setFilter] = useState({ words: "", label: "" });
  const { cards, move, problem, pages } = useCards(org, filter);
  const { others, set, outage, error } = usePresence(berth.org(org), { pointer: null, card: null });
  const { drag, handlers } = useDrag({ onMove: set, onDrop: move });
  const members = useMembers(org);
  const colorOf = useColors();
  const nameOf = (user: string) => members.find((member) => member.user === user)?.name ?? "";
  const cardOf = (id: string | null) => cards.find((card) => card.id === id);
  const holderOf = (id: string) =>
    drag?.card === id ? principal : others.find(({ value }) => value.card === id)?.user;

  function show(card: Card) {
    const holder = holderOf(card.id);
    const assignee = members.find(({ id }) => id === card.assignee);
    return (
      <li
        key={card.id}
        data-card={card.id}
        className={`card ${holder ? "held" : ""} ${drag?.place.before === card.id ? "target" : ""}`}
        style={holder ? { borderColor: colorOf(holder) } : undefined}
        aria-current={card.id === open}
      >
        <CardFace card={card} onLabel={(label) => setFilter({ ...filter, label })}>
          {assignee && <Avatar user={assignee.user} name={assignee.name} />}
        </CardFace>
      </li>
    );
  }
  return (
    <>
      <div className="title">
        <h1>
          <a href={`#${org}`}>{name}</a>
        </h1>
        {(outage ?? error) && <small role="status">Cursors are unavailable</small>}
        <Online users={[principal, ...others.map(({ user }) => user)]} nameOf={nameOf} />
      </div>
      <Toolbar org={org} filter={filter} onFilter={setFilter} />
      <Problem text={pages.error?.message ?? problem} />
      <div className="scroller" role="region" aria-label="Board" tabIndex={0}>
        <div className={drag ? "board dragging" : "board"} {...handlers}>
          {COLUMNS.map(({ status, title }) => {
            const own = cards.filter((card) => card.status === status);
            const isEnd = drag?.place.status === status && drag.place.before === undefined;
            return (
              <section key={status} data-status={status}>
                <h2>
                  {title} <small>{own.length}</small>
                </h2>
                <ul aria-label={title} className={isEnd ? "target" : ""}>
                  {own.map(show)}
                </ul>
              </section>
            );
          })}
          {others.map(({ key, user, value }) => (
            <Cursor key={key} at={value.pointer} user={user} name={nameOf(user)} card={cardOf(value.card)} />
          ))}
          {drag && <Cursor at={drag.pointer} user={principal} card={cardOf(drag.card)} />}
        </div>
      </div>
      {pages.hasMore && (
        <button className="more" disabled={pages.loadingMore} onClick={pages.loadMore}>
          Show more cards
        </button>
      )}
    </>
  );
}

/** One query has all columns, so a card that changes its column is never in two. */
function useCards(org: string, { words, label }: { words: string; label: string }) {
  const { berth } = useSession();
  const where: Condition[] = [["@tenant", "eq", org]];
  if (words) where.push(["title", "search", words]);
  if (label) where.push(["labels[]", "eq", label]);
  const query = { where, order: "rank", limit: 100, states: true } as const;
  const pages = usePages(berth, "org.issue", query, { optimistic: withMove });
  // Each search is a new list, so the last cards stay until that has loaded.
  const [rows, setRows] = useState(pages.rows);
  if (!pages.loading && pages.rows !== rows) setRows(pages.rows);
  const cards = rows.flatMap(({ id, state }) => (state ? [{ id, ...state }] : [])).toSorted((a, b) => a.rank - b.rank);
  const [problem, setProblem] = useState("");

  async function move(id: string, place: Place) {
    const edit = berth.entity("org.issue", id).edit({ status: place.status, rank: rankAt(place, cards, id) });
    setProblem(await problemOf(edit, "You may not move that card."));
  }
  return { cards, move, problem, pages };
}

/** Shows a dropped card in its new place until the list has the command's effect. */
const withMove: OptimisticRows<Kinds["org.issue"]> = (rows, { id, command, body }) =>
  rows.map((row) => {
    if (command !== "edit" || row.id !== id || !row.state) return row;
    return {
      ...row,
      state: { ...row.state, status: body.status ?? row.state.status, rank: body.rank ?? row.state.rank },
    };
  });

/** A rank between those of the new neighbours, so that a drop changes only the card itself. */
function rankAt({ status, before }: Place, cards: Card[], id: string) {
  const column = cards.filter((card) => card.status === status && card.id !== id);
  const index = column.findIndex((card) => card.id === before);
  const [above, below] = index < 0 ? [column.at(-1)?.rank] : [column[index - 1]?.rank, column[index]?.rank];
  if (above === undefined)
    return below === undefined ? (cards.find((card) => card.id === id)?.rank ?? 0) : below - 1000;
  return below === undefined ? above + 1000 : (above + below) / 2;
}
