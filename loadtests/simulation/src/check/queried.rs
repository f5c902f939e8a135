//! Queries and totals show each entity at a version that it had during the request, which is at least the last acknowledged one
//! unless they are stale. They count no entity twice, and leave none out. At the end, every replica's indexes equal the states.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::feed::{acknowledged_before, possible_at};
use crate::history::derived::{Change, Derived, Order, Query, ReplicaIndex, Row, Selection, Totals};
use crate::history::{Consistency, History, Violation};
use crate::ticket::{self, PLACES};

pub(crate) const CURRENT: &str = "queries agree with the writes";
pub(crate) const ONCE: &str = "no entity counts twice";
pub(crate) const REPLICAS: &str = "indexes equal the states";

pub(super) fn check(history: &History) -> Vec<Violation> {
    let derived = &history.derived;
    let about =
        |selection: &Selection, Violation { promise, what }| Violation::new(promise, format!("{what}; {selection:?}"));
    // Until a former member learns of a recovery, it answers reads that any replica may answer, as it does for single entities.
    let is_checked = |selection: &Selection| {
        let needs_owner = matches!(selection.consistency, Consistency::Linearizable | Consistency::Strict);
        needs_owner || !derived.has_lost_events || selection.invoked >= history.healed
    };
    let queries = derived.queries.iter().filter(|query| is_checked(&query.selection));
    let queries = queries.filter_map(|query| Some(about(&query.selection, check_query(derived, query).err()?)));
    let totals = derived.totals.iter().filter(|totals| is_checked(&totals.selection));
    let totals = totals.filter_map(|totals| Some(about(&totals.selection, check_totals(derived, totals).err()?)));
    let replicas = derived.replicas.iter().filter_map(|index| {
        let what = check_replica(derived, index).err()?;
        Some(Violation::new(REPLICAS, format!("{}: {what}", index.name)))
    });
    queries.chain(totals).chain(replicas).collect()
}

/// The states that an answer may show for each entity, by id and version. A state is null while its entity does not exist.
fn windows<'a>(derived: &'a Derived, selection: &Selection) -> BTreeMap<&'a str, BTreeMap<u64, &'a Value>> {
    let window = |changes: &'a [Change]| {
        let is_own = changes.iter().all(|change| change.writer == Some(selection.client));
        let oldest = match selection.consistency {
            Consistency::Stale => 0,
            Consistency::Session if !is_own => 0,
            _ => acknowledged_before(changes, selection.invoked),
        };
        let state = |version: u64| version.checked_sub(1).map_or(&Value::Null, |place| &changes[place as usize].state);
        (oldest..=possible_at(changes, selection.completed)).map(|version| (version, state(version))).collect()
    };
    of_kind(derived, selection.kind).map(|(id, changes)| (id, window(changes))).collect()
}

fn of_kind<'a>(derived: &'a Derived, kind: &str) -> impl Iterator<Item = (&'a str, &'a [Change])> {
    derived
        .changes
        .iter()
        .filter_map(move |(key, changes)| Some((key.strip_prefix(kind)?.strip_prefix('/')?, &changes[..])))
}

fn matches(selection: &Selection, state: &Value) -> bool {
    state["rank"].as_u64() >= Some(selection.rank_min)
        && selection.team.as_ref().is_none_or(|team| state["team"] == *team)
}

/// True if the row has the fields of this state, and the state itself if it has one.
fn shows(row: &Row, state: &Value) -> bool {
    let Some(fields) = row.fields.as_object().filter(|fields| fields.contains_key("rank")) else { return false };
    fields.iter().all(|(name, value)| name == "@updated" || state[name] == *value)
        && (row.state.is_null() || row.state == *state)
}

fn check_query(derived: &Derived, query: &Query) -> Result<(), Violation> {
    let (selection, windows) = (&query.selection, windows(derived, &query.selection));
    for page in &query.pages {
        let mut ids = BTreeSet::new();
        if let Some(twice) = page.iter().find(|row| !ids.insert(&row.id)) {
            return Err(Violation::new(ONCE, format!("a page has {} twice: {page:?}", twice.id)));
        }
    }
    let rows = || query.pages.iter().flatten();
    for row in rows() {
        let window = windows.get(row.id.as_str());
        let state = window.and_then(|window| window.get(&row.version));
        if !state.is_some_and(|state| matches(selection, state) && shows(row, state)) {
            return Err(Violation::new(CURRENT, format!("{row:?} is none of {:.600}", format!("{window:?}"))));
        }
    }
    let mut keys: Vec<_> = rows().map(|row| (sort_value(query.order, row), &row.id)).collect();
    if query.is_descending {
        keys.reverse();
    }
    if !keys.is_sorted_by(|one, next| one < next) {
        return Err(Violation::new(CURRENT, format!("the order is wrong: {keys:?}")));
    }
    // An entity that moves between two pages may be missed.
    let stays = |window: &BTreeMap<u64, &Value>| query.pages.len() == 1 || window.len() == 1;
    let mut due =
        windows.iter().filter(|(_, window)| stays(window) && window.values().all(|state| matches(selection, state)));
    match due.find(|(id, _)| rows().all(|row| row.id != **id)) {
        Some((id, window)) => Err(Violation::new(CURRENT, format!("{id} is missing: {:.600}", format!("{window:?}")))),
        None => Ok(()),
    }
}

/// The rank, or the time in microseconds.
fn sort_value(order: Order, row: &Row) -> Option<u64> {
    match order {
        Order::Rank => row.fields["rank"].as_u64(),
        Order::Updated => {
            let time = serde_json::from_value::<berth_node::entity::Timestamp>(row.fields["@updated"].clone());
            time.ok().map(berth_node::entity::Timestamp::as_micros)
        }
    }
}

fn check_totals(derived: &Derived, totals: &Totals) -> Result<(), Violation> {
    let (selection, windows) = (&totals.selection, windows(derived, &totals.selection));
    let times = |weights: u64, place| weights / ticket::weight(place) % 4;
    let wrong = |promise, what: String| Err(Violation::new(promise, format!("{what}: {:?}", totals.teams)));
    if totals.teams.iter().any(|total| total.count != (0..PLACES).map(|place| times(total.weights, place)).sum::<u64>())
    {
        return wrong(CURRENT, "counts and sums disagree".to_owned());
    }
    for place in 0..PLACES {
        let id = ticket::id(place);
        let window = windows.get(id.as_str());
        let mut states = window.iter().flat_map(|window| window.values());
        let counted: Vec<&str> = totals
            .teams
            .iter()
            .flat_map(|total| std::iter::repeat_n(total.team.as_str(), times(total.weights, place) as usize))
            .collect();
        let is_possible = match counted[..] {
            [] => window.is_none() || states.any(|state| !matches(selection, state)),
            [team] => states.any(|state| matches(selection, state) && state["team"] == team),
            _ => return wrong(ONCE, format!("{id} counts for {counted:?}")),
        };
        if !is_possible {
            return wrong(
                CURRENT,
                format!("{id} counts for {counted:?}, and is one of {:.600}", format!("{window:?}")),
            );
        }
    }
    Ok(())
}

fn check_replica(derived: &Derived, index: &ReplicaIndex) -> Result<(), String> {
    let mut rows: Vec<&Row> = index.rows.as_ref()?.iter().collect();
    for (id, changes) in of_kind(derived, index.kind).filter(|(id, _)| index.hosted.iter().any(|hosted| hosted == id)) {
        let Some(Change { state, .. }) = changes.last().filter(|change| !change.state.is_null()) else { continue };
        let is_current = |row: &&Row| row.id == id && row.version == changes.len() as u64 && shows(row, state);
        let Some(place) = rows.iter().position(is_current) else {
            let found: Vec<_> = rows.iter().filter(|row| row.id == id).collect();
            return Err(format!("{id} is {state} at version {}, and has the rows {found:?}", changes.len()));
        };
        rows.swap_remove(place);
    }
    if rows.is_empty() { Ok(()) } else { Err(format!("no state explains {rows:?}")) }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::history::derived::TeamTotal;
    use crate::ticket::TICKET;

    fn state(version: u64) -> Value {
        json!({ "team": ticket::team(version), "rank": version })
    }

    /// The ticket `a0`, whose version `v` is invoked at `10 v` and acknowledged at `10 v + 5`. Version 3 deletes it.
    fn history(versions: u64) -> History {
        let change = |version| Change {
            name: String::new(),
            data: Value::Null,
            state: if version == 3 { Value::Null } else { state(version) },
            writer: Some(1),
            invoked: 10 * version,
            acknowledged: 10 * version + 5,
        };
        let mut history = History::default();
        history.derived.changes.insert("ticket/a0".into(), (1..=versions).map(change).collect());
        history
    }

    fn selection(invoked: u64, consistency: Consistency) -> Selection {
        Selection { client: 0, kind: TICKET, team: None, rank_min: 0, consistency, invoked, completed: invoked + 1 }
    }

    fn rows(versions: &[u64]) -> Vec<Row> {
        let row =
            |version: &u64| Row { id: "a0".into(), version: *version, fields: state(*version), state: Value::Null };
        versions.iter().map(row).collect()
    }

    fn broken(history: &History) -> Option<&'static str> {
        check(history).first().map(|violation| violation.promise)
    }

    fn query(invoked: u64, consistency: Consistency, versions: &[u64]) -> Option<&'static str> {
        let (mut history, selection) = (history(3), selection(invoked, consistency));
        history.derived.queries.push(Query {
            selection,
            order: Order::Rank,
            is_descending: false,
            pages: vec![rows(versions)],
        });
        broken(&history)
    }

    #[test]
    fn old_missing_deleted_and_double_rows_are_noticed() {
        let at = |invoked, versions| query(invoked, Consistency::Linearizable, versions);
        assert_eq!((at(22, &[1]), at(22, &[2]), at(27, &[2]), at(37, &[])), (None, None, None, None));
        assert_eq!((at(27, &[1]), at(27, &[]), at(37, &[2])), (Some(CURRENT), Some(CURRENT), Some(CURRENT)));
        assert_eq!(at(22, &[1, 2]), Some(ONCE));
    }

    #[test]
    fn stale_rows_may_be_old_but_never_early() {
        assert_eq!((query(27, Consistency::Stale, &[1]), query(27, Consistency::Stale, &[])), (None, None));
        assert_eq!(query(17, Consistency::Stale, &[2]), Some(CURRENT));
    }

    #[test]
    fn totals_count_each_entity_once_in_its_team() {
        let totals = |invoked, versions: &[u64]| {
            let mut history = history(3);
            let total =
                |version: &u64| TeamTotal { team: ticket::team(*version), count: 1, weights: ticket::weight(0) };
            let selection = selection(invoked, Consistency::Linearizable);
            history.derived.totals.push(Totals { selection, teams: versions.iter().map(total).collect() });
            broken(&history)
        };
        assert_eq!((totals(22, &[1]), totals(22, &[2]), totals(37, &[])), (None, None, None));
        assert_eq!(
            (totals(27, &[1]), totals(27, &[]), totals(22, &[1, 2])),
            (Some(CURRENT), Some(CURRENT), Some(ONCE))
        );
    }

    #[test]
    fn a_replica_with_other_rows_is_noticed() {
        let replica = |last, versions| {
            let mut history = history(last);
            let index =
                ReplicaIndex { name: String::new(), kind: TICKET, hosted: vec!["a0".into()], rows: Ok(rows(versions)) };
            history.derived.replicas.push(index);
            broken(&history).is_some()
        };
        assert_eq!((replica(2, &[2]), replica(3, &[])), (false, false));
        assert_eq!(
            (replica(2, &[1]), replica(2, &[]), replica(2, &[1, 2]), replica(3, &[2])),
            (true, true, true, true)
        );
    }
}
