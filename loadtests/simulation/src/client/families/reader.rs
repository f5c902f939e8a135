//! Follows the feed of the family as a connector does: by partition, with each page stored together with its cursor. Its pages are
//! small, so that many end inside a command's group.

use std::time::Duration;

use berth_node::entity::Timestamp;
use serde_json::Value;

use super::{Client, RETRY_MILLIS, Shift};
use crate::family::KINDS;
use crate::history::families::{Item, Partition};

const PARTITIONS: usize = 2;
const LIMIT_MAX: u64 = 12;
const LIMIT_HURRIED: u64 = 200;
/// Percentage of pages that it drops, as if it had crashed before it stored them.
const DROPPED_PERCENT: u64 = 10;

impl Client {
    pub(super) async fn follow_families(mut self, shift: Shift<'_>) {
        if !shift.has_feed {
            return;
        }
        self.history.lock().families.partitions.resize_with(PARTITIONS, Partition::default);
        while self.next_turn(shift).await.is_some() {
            let (partition, limit) = (self.draw(PARTITIONS as u64) as usize, 1 + self.draw(LIMIT_MAX));
            if let Some(page) = self.family_page(partition, limit).await.filter(|_| !self.is_drawn(DROPPED_PERCENT)) {
                self.history.lock().families.partitions[partition].take(&page);
            }
        }
    }

    /// Reads until all partitions are caught up and have all erasures, or the time is over.
    pub(super) async fn read_families_to_end(&mut self, timeout: Duration) {
        let (partitions, until) = (self.history.lock().families.partitions.len(), self.host.elapsed() + timeout);
        loop {
            let mut is_caught_up = true;
            for partition in 0..partitions {
                let page = self.family_page(partition, LIMIT_HURRIED).await;
                is_caught_up &= page.as_ref().is_some_and(|page| page["caughtUp"] == true);
                if let Some(page) = page {
                    self.history.lock().families.partitions[partition].take(&page);
                }
            }
            if (is_caught_up && self.history.lock().families.unswept().is_empty()) || self.host.elapsed() > until {
                return;
            }
            self.sleep(RETRY_MILLIS).await;
        }
    }

    /// A page, or the problem `history-changed`.
    async fn family_page(&mut self, partition: usize, limit: u64) -> Option<Value> {
        let (kinds, cursor) = (KINDS.join("&kind="), self.history.lock().families.partitions[partition].cursor.clone());
        let path = format!("/v1/feed?kind={kinds}&partition={partition}/{PARTITIONS}&limit={limit}&cursor={cursor}");
        (self.token, self.current) = (None, self.draw(self.connections.len() as u64) as usize);
        let answer = self.send("GET", &path, &[], "").await.ok()?;
        self.host.note(format_args!("{path}: {} {:.4000}", answer.status, answer.text()), &[]);
        answer.json().filter(|_| matches!(answer.status, 200 | 410))
    }
}

impl Partition {
    fn take(&mut self, page: &Value) {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        // A problem without a time is from another cluster, and the reader begins again.
        let time = |object: &Value| text(&object["time"]).parse().map_or(0, Timestamp::as_micros);
        if page["code"] == "history-changed" {
            let survived = time(page);
            self.items.retain(|item| item.time <= survived);
            self.cursor = text(&page["resume"]);
            return;
        }
        for event in page["events"].as_array().into_iter().flatten() {
            let key = format!("{}/{}", text(&event["kind"]), text(&event["id"]));
            self.items.push(Item { key, time: time(event), data: event["data"].clone() });
        }
        self.cursor = text(&page["cursor"]);
    }
}
