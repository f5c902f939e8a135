//! A client that is the only writer of some tickets and gauges, and that queries those of all users.

use std::fmt::Write as _;

use serde_json::{Value, json};

use super::{Answer, Client, success};
use crate::history::derived::{Change, Order, Query, Row, Selection, TeamTotal, Totals};
use crate::history::{Consistency, TOMBSTONE};
use crate::plan::derived::Derived;
use crate::ticket::{self, Event, GAUGE, LOST_NUMBERS, PLACES, RANKS, State, TEAMS, TICKET};

/// Fewer than tickets, so that each has events to trim.
const GAUGES: u32 = 12;
/// Most pages of a query. Entities that keep moving ahead of the cursor could prolong it for ever.
const PAGES_MAX: usize = 50;

impl Client {
    /// Writes and queries until the run is `end` nanoseconds old.
    pub(super) async fn use_until(&mut self, user: u32, plan: &Derived, end: u64) {
        while self.host.elapsed_nanos() < end {
            if !self.is_drawn(plan.queries_percent) {
                self.change(user, plan).await;
            } else if self.is_drawn(40) {
                self.total(self.selection(plan)).await;
            } else {
                self.query(self.selection(plan)).await;
            }
            self.pause(plan.pause).await;
        }
    }

    /// Assigns, deletes or erases one of the user's entities, and repeats that until it is acknowledged.
    pub(super) async fn change(&mut self, user: u32, plan: &Derived) {
        let (kind, places) = if self.is_drawn(plan.gauges_percent) { (GAUGE, GAUGES) } else { (TICKET, PLACES) };
        // The later places are seldom written, so that only a backfill can have made their rows.
        let own = u64::from(places / plan.users);
        let place = user + plan.users * self.draw(own).min(self.draw(own)) as u32;
        let key = format!("{kind}/{}", ticket::id(place));
        let (version, state) = match self.history.lock().derived.changes.get(&key) {
            Some(changes) => {
                (changes.len(), changes.last().and_then(|last| serde_json::from_value(last.state.clone()).ok()))
            }
            None => (0, None),
        };
        let (method, suffix, body, events) = if version == 0 || !self.is_drawn(plan.deletions_percent) {
            let numbers: Vec<u64> = (0..=self.draw(5) / 2).map(|_| self.draw(1_000_000)).collect();
            let body = json!({ "numbers": numbers, "weight": ticket::weight(place) });
            ("POST", "/assign", body.to_string(), assigned(state.unwrap_or_default(), &numbers, place))
        } else if state.is_some() && self.is_drawn(70) {
            ("DELETE", "", String::new(), vec![(TOMBSTONE, json!({}), Value::Null)])
        } else {
            ("DELETE", "?erase=true", String::new(), vec![(TOMBSTONE, json!({ "erased": true }), Value::Null)])
        };
        let (path, idempotency_key) = (format!("/v1/entities/{key}{suffix}"), format!("{key}-{version}"));
        let (invoked, expected) = (self.host.elapsed_nanos(), (version + events.len()) as u64);
        // Another version makes the response a failure that no check accepts.
        let parse =
            |answer: &Answer| (matches!(answer.status, 200 | 204) && answer.version == Some(expected)).then_some(());
        while self.ask((method, &path), &[("idempotency-key", &idempotency_key)], &body, parse).await.is_none() {}
        let (acknowledged, writer) = (self.host.elapsed_nanos(), Some(self.number));
        let change = |(name, data, state): (&str, _, _)| Change {
            name: name.to_owned(),
            data,
            state,
            writer,
            invoked,
            acknowledged,
        };
        self.history.lock().derived.changes.entry(key).or_default().extend(events.into_iter().map(change));
    }

    /// Makes events that the record does not have, because a recovery will lose them.
    pub(super) async fn write_lost_tickets(&mut self) {
        for place in 0..PLACES / 3 {
            let body = json!({ "numbers": [LOST_NUMBERS], "weight": ticket::weight(place) });
            self.tell(&format!("{TICKET}/{}/assign", ticket::id(place)), "lost", &body).await;
        }
    }

    fn selection(&self, plan: &Derived) -> Selection {
        Selection {
            client: self.number,
            kind: if self.is_drawn(plan.gauges_percent) { GAUGE } else { TICKET },
            team: self.is_drawn(30).then(|| ticket::team(self.draw(TEAMS))),
            rank_min: if self.is_drawn(30) { self.draw(RANKS) } else { 0 },
            consistency: match self.draw(10) {
                0 => Consistency::Stale,
                1 => Consistency::Strict,
                2 | 3 => Consistency::Session,
                _ => Consistency::Linearizable,
            },
            invoked: self.host.elapsed_nanos(),
            completed: 0,
        }
    }

    /// Reads all pages of a query. It is recorded only if they all succeed.
    async fn query(&mut self, selection: Selection) {
        let (order, field) = if self.is_drawn(25) { (Order::Updated, "@updated") } else { (Order::Rank, "rank") };
        let (is_descending, limit) = (self.is_drawn(50), if self.is_drawn(25) { 2 + self.draw(6) } else { 100 });
        let (sign, include) =
            (if is_descending { "-" } else { "" }, if self.is_drawn(30) { "&include=state" } else { "" });
        let first = format!(
            "/v1/entities/{}?order={sign}{field}&limit={limit}{include}{}",
            selection.kind,
            parameters(&selection)
        );
        let (mut path, mut pages) = (first.clone(), Vec::new());
        while pages.len() < PAGES_MAX {
            let parse = |answer: &Answer| page(&success(answer)?, !include.is_empty());
            let Some((rows, next)) = self.ask(("GET", &path), &[], "", parse).await else { return };
            pages.push(rows);
            let Some(next) = next else {
                let selection = Selection { completed: self.host.elapsed_nanos(), ..selection };
                return self.history.lock().derived.queries.push(Query { selection, order, is_descending, pages });
            };
            path = format!("{first}&cursor={next}");
        }
    }

    async fn total(&mut self, selection: Selection) {
        let path = format!("/v1/totals/{}?group=team&sum=weight{}", selection.kind, parameters(&selection));
        let team = |group: &Value| {
            let team = group["key"]["team"].as_str()?.to_owned();
            Some(TeamTotal { team, count: group["count"].as_u64()?, weights: group["sum"]["weight"].as_u64()? })
        };
        let parse = |answer: &Answer| success(answer)?["groups"].as_array()?.iter().map(team).collect();
        if let Some(teams) = self.ask(("GET", &path), &[], "", parse).await {
            let selection = Selection { completed: self.host.elapsed_nanos(), ..selection };
            self.history.lock().derived.totals.push(Totals { selection, teams });
        }
    }
}

/// Type, data and resulting state of each event of an assignment.
fn assigned(mut state: State, numbers: &[u64], place: u32) -> Vec<(&'static str, Value, Value)> {
    let weight = ticket::weight(place);
    let event = |number: &u64| {
        state.apply(Event::Assigned { number: *number, weight });
        ("assigned", json!({ "number": number, "weight": weight }), json!(state))
    };
    numbers.iter().map(event).collect()
}

fn parameters(selection: &Selection) -> String {
    let mut parameters = selection.consistency.parameter().map_or_default(|parameter| format!("&{parameter}"));
    if let Some(team) = &selection.team {
        let _ = write!(parameters, "&where=team:eq:{team}");
    }
    if selection.rank_min > 0 {
        let _ = write!(parameters, "&where=rank:ge:{}", selection.rank_min);
    }
    parameters
}

/// The rows of a page, and the cursor of the next one.
fn page(body: &Value, has_states: bool) -> Option<(Vec<Row>, Option<String>)> {
    let row = |entity: &Value| {
        let (id, state) = (entity["id"].as_str()?.to_owned(), entity["state"].clone());
        let row = Row { id, version: entity["version"].as_u64()?, fields: entity["fields"].clone(), state };
        (row.state.is_object() == has_states).then_some(row)
    };
    let rows = body["entities"].as_array()?.iter().map(row).collect::<Option<_>>()?;
    body["unreadable"].is_null().then(|| (rows, body["next"].as_str().map(str::to_owned)))
}
