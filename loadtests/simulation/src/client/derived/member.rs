//! A member of a consumer group that reads the tickets. It never stops because of its own clock, so only the group's epochs keep
//! it from moving the cursor of a partition that it has lost.

use std::time::Duration;

use serde_json::{Value, json};

use super::reader::LIMIT_HURRIED;
use super::{Answer, Client, success};
use crate::history::derived::{Position, Sync};
use crate::plan::derived::{Member, Reader};
use crate::ticket::TICKET;

const GROUP: &str = "berth-consumer/simulation";
const PARTITIONS: usize = 16;
/// Pages between two `sync` commands, each after a pause.
const PAGES_PER_SYNC: usize = 5;
const PAUSE: Duration = Duration::from_millis(120);
const LIMIT: u64 = 10;

/// A partition that the member believes it holds.
struct Held {
    position: Position,
    is_surplus: bool,
}

impl Client {
    /// Takes part until the run is `end` nanoseconds old.
    pub(super) async fn consume_until(&mut self, member: Member, end: u64) {
        let begun = self.host.elapsed_nanos();
        let after = |time: Duration| end.min(begun + time.as_nanos() as u64);
        self.sleep_until_nanos(after(member.joins_at)).await;
        let (mut held, mut freeze) = (Vec::new(), member.freeze);
        while self.host.elapsed_nanos() < end {
            if let Some(assigned) = self.sync(&held).await {
                held = assigned;
            }
            for _ in 0..PAGES_PER_SYNC {
                self.pause(PAUSE).await;
                let place = self.draw(held.len().max(1) as u64) as usize;
                if let Some(Held { position, .. }) = held.get_mut(place) {
                    self.consume(position, LIMIT).await;
                }
            }
            if let Some((_, until)) = freeze.take_if(|(from, _)| self.host.elapsed_nanos() >= after(*from)) {
                self.sleep_until_nanos(after(until)).await;
            }
        }
    }

    /// Reads what follows the group's stored cursors, as a new member would, until the run is `deadline` nanoseconds old.
    pub(super) async fn consume_rest(&mut self, deadline: u64) {
        let stored = positions(&self.state(GROUP).await);
        // If faults have met every `sync`, the group may not exist, and a new member would begin at the start.
        let must_exist = self.history.lock().derived.syncs.iter().any(|sync| sync.answer.is_some());
        let starts = (0..PARTITIONS).map(|partition| Position { partition, epoch: 0, cursor: String::new() });
        for mut position in stored.or_else(|| (!must_exist).then(|| starts.collect())).unwrap_or_default() {
            while !self.consume(&mut position, LIMIT_HURRIED).await && self.host.elapsed_nanos() < deadline {}
        }
    }

    /// Processes the next page of a partition, and returns whether that is caught up.
    async fn consume(&mut self, position: &mut Position, limit: u64) -> bool {
        let reader = Reader { partitions: PARTITIONS, ..Reader::TICKETS };
        let Some((page, cursor)) = self.read_page(reader, position.partition, &position.cursor, limit).await else {
            return false;
        };
        position.cursor = cursor;
        self.history.lock().derived.delivered.extend(page.items.into_iter().map(|item| (item.key, item.version)));
        page.is_caught_up
    }

    /// Reports the cursors, releases surplus partitions, and returns the new assignment.
    async fn sync(&mut self, held: &[Held]) -> Option<Vec<Held>> {
        let report = |Held { position: Position { partition, epoch, cursor }, is_surplus }: &Held| {
            let mut report = json!({ "partition": partition, "epoch": epoch, "release": is_surplus });
            if !cursor.is_empty() {
                report["cursor"] = json!(cursor);
            }
            report
        };
        let reports: Vec<Value> = held.iter().map(report).collect();
        let body = json!({ "member": format!("member-{}", self.number), "filter": { "kinds": [TICKET] }, "from": "start", "reports": reports });
        let parse = |answer: &Answer| {
            let body = success(answer)?;
            let stored = positions(&body["state"])?;
            let assigned = body["reply"]["held"].as_array()?.iter().map(|grant| granted(grant, held, &stored));
            Some((assigned.collect::<Option<Vec<_>>>()?, (body["version"].as_u64()?, stored)))
        };
        let path = format!("/v1/entities/{GROUP}/sync");
        let (assigned, answer) = self.ask(("POST", &path), &[], &body.to_string(), parse).await.unzip();
        let reports = held.iter().map(|held| held.position.clone()).collect();
        self.history.lock().derived.syncs.push(Sync { reports, answer });
        assigned
    }
}

/// Continues a partition that is still held under the same epoch, and begins any other at its stored cursor.
fn granted(grant: &Value, held: &[Held], stored: &[Position]) -> Option<Held> {
    let (partition, epoch) = (grant["partition"].as_u64()? as usize, grant["epoch"].as_u64()?);
    let mut known = held.iter().map(|held| &held.position).chain(stored);
    let position = known.find(|known| (known.partition, known.epoch) == (partition, epoch))?.clone();
    Some(Held { position, is_surplus: grant["surplus"].as_bool()? })
}

/// The partitions in the state of a group.
fn positions(state: &Value) -> Option<Vec<Position>> {
    let position = |(partition, stored): (usize, &Value)| {
        let cursor = stored["cursor"].as_str().unwrap_or_default().to_owned();
        Some(Position { partition, epoch: stored["epoch"].as_u64()?, cursor })
    };
    state["partitions"].as_array()?.iter().enumerate().map(position).collect()
}
