//! The member who is removed again and again. He reads the desks in every way, and records each command's number that he is shown.

use std::time::Duration;

use serde_json::json;

use super::super::strangers::numbers_after;
use super::{Client, ORGS, Shift};
use crate::cluster::{ANN, BOB};
use crate::family::DESK;
use crate::history::families::{Sighting, Way};

const WAYS: [Way; 6] = [Way::Read, Way::Query, Way::LongPoll, Way::Stream, Way::Watch, Way::LiveQuery];
/// He gives a stream up after it was silent for this many turns. That is longer than the time between two writes of a desk.
pub(super) const SILENT_TURNS: u32 = 8;
/// Lines after which he gives a stream up anyway, to try another way.
const LINES_MAX: usize = 40;

impl Client {
    pub(super) async fn spy(mut self, shift: Shift<'_>) {
        while self.next_turn(shift).await.is_some() {
            self.current = self.draw(self.connections.len() as u64) as usize;
            let (org, way) = (ORGS[self.draw(2) as usize], WAYS[self.draw(WAYS.len() as u64) as usize]);
            self.look(org, way, shift).await;
        }
    }

    /// Has the same live query as a member who stays, so that there is an answer to share.
    pub(super) async fn keep_company(mut self, org: &str, shift: Shift<'_>) {
        let query = format!("/v1/entities/{DESK}?where=@tenant:eq:{org}&include=state");
        while self.next_turn(shift).await.is_some() {
            self.current = self.draw(self.connections.len() as u64) as usize;
            let (headers, patience) = ([ANN.header(), ("accept", "text/event-stream")], SILENT_TURNS * shift.pause);
            self.listen(("GET", &query), &headers, "", patience, |_| (!(shift.is_over)()).then_some(())).await;
        }
    }

    async fn look(&mut self, org: &str, way: Way, shift: Shift<'_>) {
        let (id, is_stale) = (format!("{org}/{}", self.draw(2)), self.is_drawn(40));
        let (desk, consistency) =
            (format!("/v1/entities/{DESK}/{id}"), if is_stale { "stale" } else { "linearizable" });
        let query = format!("/v1/entities/{DESK}?where=@tenant:eq:{org}&include=state&consistency={consistency}");
        let mut events = format!("{desk}/events?history=present&consistency={consistency}&after=");
        if matches!(way, Way::LongPoll | Way::Stream) {
            // A server tells him the version, so that he waits for the next event.
            self.token = None;
            let Some(version) = self.send("GET", &desk, &[], "").await.ok().and_then(|it| it.version) else { return };
            events += &version.to_string();
        }
        let (plain, stream) = (("accept", "application/json"), ("accept", "text/event-stream"));
        let watch = json!({ "entities": [{ "kind": DESK, "id": id }] }).to_string();
        let (method, path, header, body) = match way {
            Way::Read => ("GET", format!("{desk}?consistency={consistency}"), plain, ""),
            Way::Query => ("GET", query, plain, ""),
            Way::LongPoll => ("GET", format!("{events}&wait=2"), plain, ""),
            Way::Stream => ("GET", events, stream, ""),
            Way::Watch => ("POST", "/v1/watch".to_owned(), ("content-type", "application/json"), watch.as_str()),
            Way::LiveQuery | Way::Frame => ("GET", query, stream, ""),
        };
        let is_current = !is_stale && matches!(way, Way::Read | Way::Query);
        let (not_before, mut lines) = (if is_current { self.host.elapsed_nanos() } else { 0 }, 0);
        let take = |line: &str| {
            self.host.note(format_args!("{} gets {line:.2000}", self.number), &[]);
            let sighting =
                |number| Sighting { user: BOB.principal, number, way, not_before, at: self.host.elapsed_nanos() };
            self.history.lock().families.sightings.extend(numbers_after("\"number\":", line).map(sighting));
            lines += 1;
            (lines < LINES_MAX && !(shift.is_over)()).then_some(())
        };
        let patience = (SILENT_TURNS * shift.pause).max(Duration::from_millis(100));
        self.listen((method, &path), &[BOB.header(), header], body, patience, take).await;
    }
}
