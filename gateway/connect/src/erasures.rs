//! Removes the dead letters of erased entities: those of their records in the feed, and those of earlier commands to them. It knows
//! no store.
//!
//! A flow removes them when it reads the erasure, before its position passes that. But it may not read the entity at all, or
//! give up on one of its records later. So it also *sweeps*: it asks Berth about the entity of every letter from time to time. A
//! replay asks the same before it sends a letter.

use std::collections::HashMap;
use std::time::Duration;

use berth_client::Client;
use jiff::Timestamp;
use serde::Deserialize;
use serde_json::Value;

use crate::commands::Command;
use crate::driver::{DeadLetter, DeadLetters, Error, Record, Stage};
use crate::feed;
use crate::mirror::DELETED;
use crate::run::presentable;

const LETTERS_AT_ONCE: usize = 100;
/// The pause after a sweep grows with the letters, because each costs a read.
const PAUSE_PER_LETTER: Duration = Duration::from_secs(2);
const PAUSE_MIN: Duration = Duration::from_secs(10);
const PAUSE_MAX: Duration = Duration::from_hours(1);

pub(crate) struct Erasures {
    pub(crate) flow: String,
    pub(crate) client: Client,
    /// True if the letters that the sink has refused are commands.
    pub(crate) sends_commands: bool,
}

/// A point in an entity's history.
#[derive(Clone, Copy)]
struct Moment {
    /// `None` for a command that has not taken effect.
    version: Option<u64>,
    time: Timestamp,
}

#[derive(Deserialize)]
struct Event {
    #[serde(rename = "type")]
    event_type: String,
    data: Value,
}

impl Erasures {
    /// Removes the letters of the entities that these records of the feed erase.
    pub(crate) async fn follow(&self, records: &[Record], letters: &dyn DeadLetters) -> Result<(), Error> {
        let erased: HashMap<_, _> = records.iter().filter_map(erasure_in).collect();
        if erased.is_empty() {
            return Ok(());
        }

        let mut page = letters.list(None, LETTERS_AT_ONCE).await?;
        while !page.is_empty() {
            let is_erased = |letter: &&DeadLetter| {
                let mut subjects = self.subjects(letter);
                subjects.any(|(key, moment)| erased.get(&*key).is_some_and(|erasure| moment.precedes(*erasure)))
            };
            let ids = page.iter().filter(is_erased).map(|letter| letter.id.clone()).collect();
            self.remove(ids, letters).await?;
            page = next_page(&page, letters).await?;
        }
        Ok(())
    }

    /// Removes a letter if Berth says that its entity was erased, and returns whether it has.
    pub(crate) async fn discard(&self, letter: &DeadLetter, letters: &dyn DeadLetters) -> Result<bool, Error> {
        for (key, moment) in self.subjects(letter) {
            if self.last_erasure(&key).await?.is_some_and(|erasure| moment.precedes(erasure)) {
                self.remove(vec![letter.id.clone()], letters).await?;
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Never returns.
    pub(crate) async fn keep_sweeping(&self, letters: &dyn DeadLetters) {
        let mut pause = PAUSE_MIN;
        let mut last_failure = None;
        loop {
            tokio::time::sleep(pause).await;
            let swept = self.sweep(letters).await;
            match &swept {
                Ok(count) => pause = PAUSE_PER_LETTER.saturating_mul(*count).clamp(PAUSE_MIN, PAUSE_MAX),
                Err(error) if last_failure.as_ref() == Some(error) => {}
                Err(error) => {
                    let cause = presentable(&error.to_string());
                    tracing::warn!(flow = self.flow, "cannot remove the dead letters of erased entities yet: {cause}");
                }
            }
            last_failure = swept.err();
        }
    }

    /// Returns the number of letters that it has looked at.
    async fn sweep(&self, letters: &dyn DeadLetters) -> Result<u32, Error> {
        let mut count: u32 = 0;
        let mut page = letters.list(None, LETTERS_AT_ONCE).await?;
        while !page.is_empty() {
            for letter in &page {
                self.discard(letter, letters).await?;
                count = count.saturating_add(1);
            }
            page = next_page(&page, letters).await?;
        }
        Ok(count)
    }

    /// The keys of the entities whose data a letter has, each with the moment that the data is from.
    fn subjects(&self, letter: &DeadLetter) -> impl Iterator<Item = (String, Moment)> + Send + use<> {
        let origin = Moment::of_position(&letter.key, &letter.position).map(|moment| (letter.key.clone(), moment));
        let is_command = self.sends_commands && letter.stage == Stage::Sink;
        let target = is_command.then(|| target_of(letter)).flatten();
        origin.into_iter().chain(target)
    }

    /// An erasure removes all earlier events, so the last one begins the history.
    async fn last_erasure(&self, key: &str) -> Result<Option<Moment>, Error> {
        let (kind, id) = key.split_once('/').unwrap_or_default();
        let history = match self.client.entity(kind, id).events().limit(1).await {
            Ok(history) => history,
            Err(error) if error.is_outage() => return Err(Error::Outage(format!("Berth: {error}"))),
            // Berth has no such entity, or the flow may not read it.
            Err(_) => return Ok(None),
        };
        let first = history.events.first().filter(|event| is_erasure(&event.event_type, &event.data));
        Ok(first.and_then(|event| Some(Moment { version: Some(event.version), time: event.time.parse().ok()? })))
    }

    async fn remove(&self, ids: Vec<String>, letters: &dyn DeadLetters) -> Result<(), Error> {
        if !ids.is_empty() {
            letters.remove(&ids).await?;
            tracing::info!(flow = self.flow, ids = ids.join(" "), "dead letters of erased entities were removed");
        }
        Ok(())
    }
}

impl Moment {
    fn of_position(key: &str, position: &str) -> Option<Self> {
        let (version, time) = feed::parse_position(key, position)?;
        Some(Self { version: Some(version), time: time.parse().ok()? })
    }

    /// Either is enough, because versions repeat after a recovery, and a restore adds erasures with their original times.
    fn precedes(self, erasure: Self) -> bool {
        self.version.zip(erasure.version).is_some_and(|(own, other)| own < other) || self.time < erasure.time
    }
}

async fn next_page(page: &[DeadLetter], letters: &dyn DeadLetters) -> Result<Vec<DeadLetter>, Error> {
    let Some(last) = page.last() else { return Ok(Vec::new()) };
    letters.list(Some((&last.time, &last.id)), LETTERS_AT_ONCE).await
}

fn is_erasure(event_type: &str, data: &Value) -> bool {
    event_type == DELETED && data["erased"] == true
}

/// The key of the entity that a record erases, and the moment of that.
fn erasure_in(record: &Record) -> Option<(&str, Moment)> {
    let json = Some(record.value.get()).filter(|json| json.contains(DELETED))?;
    let Event { event_type, data } = serde_json::from_str(json).ok()?;
    let moment = Moment::of_position(&record.key, &record.position)?;
    is_erasure(&event_type, &data).then_some((record.key.as_str(), moment))
}

fn target_of(letter: &DeadLetter) -> Option<(String, Moment)> {
    let command = Command::parse(letter.value.get()).ok()?;
    let (kind, id) = command.entity();
    Some((format!("{kind}/{id}"), Moment { version: None, time: letter.time.parse().ok()? }))
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use serde_json::value::to_raw_value;

    use super::*;

    const BEFORE: &str = "2026-01-31T11:00:00Z";
    const ERASED_AT: &str = "2026-01-31T12:00:00Z";
    const AFTER: &str = "2026-01-31T12:00:00.5Z";

    /// The event that has deleted the entity `deleted`, and erased any other.
    fn deletion(id: &str) -> Value {
        let data = if id == "deleted" { json!({}) } else { json!({ "erased": true }) };
        json!({ "version": 5, "time": ERASED_AT, "type": DELETED, "data": data })
    }

    fn of_feed(name: &str, id: &str, version: u64, time: &str) -> DeadLetter {
        let key = format!("cart/{id}");
        DeadLetter {
            position: feed::position(&key, version, time),
            key,
            stage: Stage::Steps,
            ..command(name, "", time)
        }
    }

    fn command(name: &str, id: &str, time: &str) -> DeadLetter {
        let value = to_raw_value(&json!({ "kind": "cart", "id": id, "command": "put" })).unwrap();
        let [id, flow, time, cause, key, position] = [name, "f", time, "", "", "line 1"].map(str::to_owned);
        DeadLetter { id, flow, time, stage: Stage::Sink, cause, key, position, replays: 0, value }
    }

    /// A gateway at which each entity's history begins with its [`deletion`].
    async fn berth() -> Client {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = Client::new(format!("http://{}", listener.local_addr().unwrap())).unwrap();
        let history = |uri: http::Uri| async move {
            let events = [deletion(uri.path().rsplit('/').nth(1).unwrap())];
            ([("content-type", "application/json")], json!({ "events": events, "next": null }).to_string())
        };
        tokio::spawn(axum::serve(listener, axum::Router::new().fallback(history)).into_future());
        client
    }

    #[tokio::test]
    async fn only_letters_from_before_an_erasure_go() {
        let erasures = Erasures { flow: "f".to_owned(), client: berth().await, sends_commands: true };
        let records = ["erased", "deleted"].map(|id| {
            let key = format!("cart/{id}");
            Record::new(to_raw_value(&deletion(id)).unwrap(), &key, feed::position(&key, 5, ERASED_AT))
        });

        for is_sweep in [false, true] {
            let folder = tempfile::tempdir().unwrap();
            let store = crate::dead_letters::folder(folder.path(), "f").unwrap();
            for letter in [
                of_feed("gone-event", "erased", 4, BEFORE),
                of_feed("gone-lost-in-a-recovery", "erased", 9, BEFORE),
                of_feed("gone-before-a-restore", "erased", 4, AFTER),
                command("gone-command", "erased", BEFORE),
                of_feed("kept-deleted", "deleted", 4, BEFORE),
                of_feed("kept-erasure", "erased", 5, ERASED_AT),
                command("kept-later-command", "erased", AFTER),
                of_feed("kept-reused", "erased", 6, AFTER),
            ] {
                store.write(&letter).await.unwrap();
            }

            if is_sweep {
                assert_eq!(erasures.sweep(&*store).await, Ok(8));
            } else {
                erasures.follow(&records, &*store).await.unwrap();
            }
            let mut left: Vec<_> = store.list(None, 9).await.unwrap().into_iter().map(|letter| letter.id).collect();
            left.sort();
            assert_eq!(left, ["kept-deleted", "kept-erasure", "kept-later-command", "kept-reused"], "{is_sweep}");
        }
    }
}
