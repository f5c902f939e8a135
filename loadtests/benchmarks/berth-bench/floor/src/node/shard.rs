//! One replica of a shard: its counters, its idempotency keys, and the entries that it has not yet applied. Commands,
//! events and states pass through JSON, as they do in Berth. Pure.

use std::collections::VecDeque;

use anyhow::{Result, ensure};
use hashbrown::HashMap;
use serde::{Deserialize, Serialize};

use crate::message::{Command, Message};

#[derive(Default)]
pub(super) struct Shard {
    counters: HashMap<String, Counter>,
    /// Each idempotency key has the version that its command has led to.
    keys: HashMap<u128, u64>,
    older_keys: HashMap<u128, u64>,
    /// The commands that the owner has decided in this turn.
    next_entry: Entry,
    /// The entries after the index `applied`.
    log: VecDeque<Entry>,
    applied: u64,
    committed: u64,
    /// The last index on the owner's disk, and on that of the faster follower. Only the owner knows them.
    on_owner: u64,
    on_follower: u64,
    /// Saves an allocation for each event and each answer.
    json: Vec<u8>,
}

#[derive(Clone, Copy, Default)]
struct Counter {
    state: State,
    version: u64,
    /// On the owner, the version after the commands that are not applied yet.
    decided_version: u64,
}

#[derive(Clone, Copy, Default, Serialize)]
struct State {
    value: i64,
}

/// The body of a command, and also its event.
#[derive(Serialize, Deserialize)]
struct Add {
    by: i64,
}

#[derive(Default)]
struct Entry {
    /// A sequence of [`Record`] in postcard.
    records: Vec<u8>,
    /// The request of each record. A follower has none.
    requests: Vec<u64>,
}

#[derive(Serialize, Deserialize)]
struct Record<'a> {
    entity: &'a str,
    key: u128,
    version: u64,
    #[serde(with = "serde_bytes")]
    event: &'a [u8],
}

impl Shard {
    /// A counter that was never written is 0.
    pub(super) fn read(&mut self, request: u64, entity: &str, to_gateway: &mut Vec<u8>) -> Result<()> {
        let counter = self.counters.get(entity).copied().unwrap_or_default();
        self.json.clear();
        self.answer(request, counter, to_gateway)
    }

    /// Adds the command to the next entry, or refuses it.
    pub(super) fn decide(&mut self, request: u64, command: &Command<'_>, to_gateway: &mut Vec<u8>) -> Result<()> {
        let Command { entity, key, body } = *command;
        let is_new = !self.keys.contains_key(&key) && !self.older_keys.contains_key(&key);
        let Some(add) = serde_json::from_slice::<Add>(body).ok().filter(|_| is_new) else {
            return Message::Refusal { request }.append_to(to_gateway);
        };

        let counter = self.counters.entry_ref(entity).or_default();
        counter.decided_version += 1;
        self.json.clear();
        serde_json::to_writer(&mut self.json, &add)?;
        let record = Record { entity, key, version: counter.decided_version, event: &self.json };
        postcard::to_extend(&record, &mut self.next_entry.records)?;
        self.next_entry.requests.push(request);
        Ok(())
    }

    /// Moves the decided commands into the log, if there are any. Returns the index and the records of their entry.
    pub(super) fn propose(&mut self) -> Option<(u64, &[u8])> {
        if self.next_entry.requests.is_empty() {
            return None;
        }
        self.log.push_back(std::mem::take(&mut self.next_entry));
        Some((self.last_index(), &self.log.back()?.records))
    }

    /// Takes the owner's next entry, and returns its index. A follower learns of a commit only with a later entry.
    pub(super) fn follow(&mut self, records: &[u8], committed: u64) -> u64 {
        self.log.push_back(Entry { records: records.to_vec(), requests: Vec::new() });
        self.committed = committed;
        self.last_index()
    }

    pub(super) fn stored_by_owner(&mut self, index: u64) {
        self.on_owner = index;
        self.committed = self.on_owner.min(self.on_follower);
    }

    pub(super) fn stored_by_follower(&mut self, index: u64) {
        self.on_follower = self.on_follower.max(index);
        self.committed = self.on_owner.min(self.on_follower);
    }

    pub(super) fn committed(&self) -> u64 {
        self.committed
    }

    /// On the owner, this also answers the entries' requests.
    pub(super) fn apply_committed(&mut self, to_gateway: &mut Vec<u8>) -> Result<()> {
        while self.applied < self.committed
            && let Some(entry) = self.log.pop_front()
        {
            let (mut records, mut requests) = (&entry.records[..], entry.requests.iter());
            while !records.is_empty() {
                let (record, rest) = postcard::take_from_bytes(records)?;
                records = rest;
                let counter = self.apply(&record)?;
                if let Some(&request) = requests.next() {
                    self.json.clear();
                    serde_json::to_writer(&mut self.json, &counter.state.value)?;
                    self.answer(request, counter, to_gateway)?;
                }
            }
            self.applied += 1;
        }
        Ok(())
    }

    /// Forgets the keys that were already known at the previous call.
    pub(super) fn forget_older_keys(&mut self) {
        self.older_keys = std::mem::take(&mut self.keys);
    }

    fn last_index(&self) -> u64 {
        self.applied + self.log.len() as u64
    }

    fn apply(&mut self, record: &Record<'_>) -> Result<Counter> {
        let Add { by } = serde_json::from_slice(record.event)?;
        let counter = self.counters.entry_ref(record.entity).or_default();
        ensure!(record.version == counter.version + 1, "a replica has missed a record of {}", record.entity);

        counter.version = record.version;
        counter.state.value = counter.state.value.saturating_add(by);
        self.keys.insert(record.key, record.version);
        Ok(*counter)
    }

    /// The reply is what the caller has left in `json`.
    fn answer(&mut self, request: u64, counter: Counter, to_gateway: &mut Vec<u8>) -> Result<()> {
        let reply_length = self.json.len();
        serde_json::to_writer(&mut self.json, &counter.state)?;
        let (reply, state) = self.json.split_at(reply_length);
        Message::Answer { request, version: counter.version, reply, state }.append_to(to_gateway)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ADD: Command<'_> = Command { entity: "counter/a", key: 7, body: br#"{"by":5}"# };
    const STATE: &[u8] = br#"{"value":5}"#;

    fn only_message(mut bytes: &[u8]) -> Message<'_> {
        let message = Message::take_from(&mut bytes).unwrap().unwrap();
        assert!(bytes.is_empty());
        message
    }

    #[test]
    fn a_write_waits_for_two_disks() {
        let disks = [Shard::stored_by_owner, Shard::stored_by_follower];
        for [first, second] in [disks, [disks[1], disks[0]]] {
            let (mut owner, mut answers) = (Shard::default(), Vec::new());
            owner.decide(1, &ADD, &mut answers).unwrap();
            let (index, _) = owner.propose().unwrap();

            first(&mut owner, index);
            owner.apply_committed(&mut answers).unwrap();
            assert!(answers.is_empty());

            second(&mut owner, index);
            owner.apply_committed(&mut answers).unwrap();
            assert_eq!(only_message(&answers), Message::Answer { request: 1, version: 1, reply: b"5", state: STATE });
        }
    }

    #[test]
    fn a_follower_keeps_states_and_keys() {
        let (mut owner, mut follower, mut answers) = (Shard::default(), Shard::default(), Vec::new());
        owner.decide(1, &ADD, &mut answers).unwrap();
        let (index, records) = owner.propose().unwrap();
        assert_eq!(follower.follow(records, index), index);
        follower.apply_committed(&mut answers).unwrap();

        follower.read(2, ADD.entity, &mut answers).unwrap();
        assert_eq!(only_message(&answers), Message::Answer { request: 2, version: 1, reply: b"", state: STATE });

        answers.clear();
        follower.forget_older_keys();
        follower.decide(3, &ADD, &mut answers).unwrap();
        assert_eq!(only_message(&answers), Message::Refusal { request: 3 });
    }
}
