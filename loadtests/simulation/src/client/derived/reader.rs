//! A client that follows the feed. Its cursors are in the history, so another client can continue where it has stopped.

use std::fmt::Write as _;

use berth_node::entity::Timestamp;
use serde_json::Value;

use super::{Answer, Client, success};
use crate::history::derived::{Item, Page};
use crate::plan::derived::Reader;

/// Percentage of pages that a reader drops, as if it had crashed before it stored their cursor.
const DROPPED_PERCENT: u64 = 5;
/// The limit of a reader that hurries to catch up.
pub(super) const LIMIT_HURRIED: u64 = 200;

impl Client {
    /// Continues a reading at the pace of its reader, until the run is `end` nanoseconds old.
    pub(super) async fn follow_until(&mut self, number: usize, end: u64) {
        let reader = self.history.lock().derived.readings[number].reader;
        self.sleep_until_nanos(end.min(self.host.elapsed_nanos() + reader.begins_at.as_nanos() as u64)).await;
        let mut is_caught_up = false;
        for partition in (0..reader.partitions).cycle() {
            if self.host.elapsed_nanos() >= end {
                return;
            }
            let (cursor, limit) = (self.cursor(number, partition), 1 + self.draw(reader.limit_max));
            let reader = Reader { waits: reader.waits && is_caught_up, ..reader };
            let read = self.read_page(reader, partition, &cursor, limit).await;
            if let Some((page, cursor)) = read.filter(|_| !self.is_drawn(DROPPED_PERCENT)) {
                is_caught_up = page.is_caught_up;
                self.store(number, page, cursor);
            }
            self.change_gateway();
            self.pause(reader.pause).await;
        }
    }

    /// Reads each partition of a reading until it is caught up, or the run is `deadline` nanoseconds old.
    pub(super) async fn catch_up(&mut self, number: usize, precedes_loss: bool, deadline: u64) {
        let reader = Reader { waits: false, ..self.history.lock().derived.readings[number].reader };
        for partition in 0..reader.partitions {
            let mut is_caught_up = false;
            while !is_caught_up && self.host.elapsed_nanos() < deadline {
                let cursor = self.cursor(number, partition);
                if let Some((page, cursor)) = self.read_page(reader, partition, &cursor, LIMIT_HURRIED).await {
                    is_caught_up = page.is_caught_up;
                    self.store(number, Page { precedes_loss, ..page }, cursor);
                }
            }
        }
    }

    /// Returns a page and the cursor after it. `history-changed` is a page without events.
    pub(super) async fn read_page(
        &mut self,
        reader: Reader,
        partition: usize,
        cursor: &str,
        limit: u64,
    ) -> Option<(Page, String)> {
        let path = path(reader, partition, cursor, limit);
        let invoked = self.host.elapsed_nanos();
        let (page, cursor) = self.ask(("GET", &path), &[], "", parse).await?;
        Some((Page { partition, invoked, completed: self.host.elapsed_nanos(), ..page }, cursor))
    }

    fn cursor(&self, number: usize, partition: usize) -> String {
        self.history.lock().derived.readings[number].cursors[partition].clone()
    }

    fn store(&self, number: usize, page: Page, cursor: String) {
        let reading = &mut self.history.lock().derived.readings[number];
        reading.cursors[page.partition] = cursor;
        reading.pages.push(page);
    }
}

fn path(reader: Reader, partition: usize, cursor: &str, limit: u64) -> String {
    let mut path = format!("/v1/feed?limit={limit}");
    let mut add = |is_given: bool, name: &str, value: &str| {
        if is_given {
            let _ = write!(path, "&{name}={value}");
        }
    };
    reader.kinds.iter().for_each(|kind| add(true, "kind", kind));
    add(!reader.prefix.is_empty(), "prefix", reader.prefix);
    add(reader.reads_states, "view", "states");
    add(reader.skips_past, "from", "now");
    add(reader.partitions > 1, "partition", &format!("{partition}/{}", reader.partitions));
    add(reader.waits, "wait", "1");
    add(!cursor.is_empty(), "cursor", cursor);
    path
}

fn parse(answer: &Answer) -> Option<(Page, String)> {
    if answer.status == 410 {
        let problem = answer.json().filter(|problem| problem["code"] == "history-changed")?;
        let page = Page { changed_after: Some(micros(&problem["time"])?), ..Page::default() };
        return Some((page, problem["resume"].as_str()?.to_owned()));
    }
    let body = success(answer)?;
    let item = |event: &Value| {
        let key = format!("{}/{}", event["kind"].as_str()?, event["id"].as_str()?);
        let (version, name) = (event["version"].as_u64()?, event["type"].as_str()?.to_owned());
        Some(Item { key, version, time: micros(&event["time"])?, name, data: event["data"].clone() })
    };
    let items = body["events"].as_array()?.iter().map(item).collect::<Option<_>>()?;
    let page = Page { items, is_caught_up: body["caughtUp"].as_bool()?, ..Page::default() };
    Some((page, body["cursor"].as_str()?.to_owned()))
}

fn micros(time: &Value) -> Option<u64> {
    time.as_str()?.parse().ok().map(Timestamp::as_micros)
}
