//! The signals of one gateway for one entity, on their way to the owner. Of each member it keeps only the latest value. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use berth_shared::protocol::presence::{BROADCASTS_MAX, Entry, MemberId, Outgoing, Refused, Sender, Signals, Source};
use berth_shared::seam::BootInstant;

/// A message takes no further entry beyond this size. The rest follow in the next one.
const ENTRIES_BYTES_MAX: usize = 256 * 1024;

#[derive(Debug)]
pub(super) struct Outbox {
    source: Source,
    round: u64,
    serial: u64,
    entries: BTreeMap<MemberId, Own>,
    /// The entries that the next messages take. All are in `entries`.
    due: BTreeSet<MemberId>,
    /// The last entry that was taken. The next message begins after it, so that none starves.
    turn: Option<MemberId>,
    /// Emptied by each message. None of them is in `entries`.
    gone: BTreeMap<MemberId, Duration>,
    broadcasts: Vec<Outgoing>,
}

#[derive(Debug)]
struct Own {
    /// The join that has set the value. A client's former socket may still be open, and must not remove it.
    seat: u64,
    sender: Sender,
    value: String,
    set_at: BootInstant,
    /// The owner's last verdict, if that was a refusal.
    refusal: Option<Refused>,
}

impl Outbox {
    pub(super) fn new(source: Source) -> Self {
        let (entries, due, gone, broadcasts) = Default::default();
        Self { source, round: 0, serial: 0, entries, due, turn: None, gone, broadcasts }
    }

    pub(super) fn set(&mut self, seat: u64, sender: &Sender, value: &str, now: BootInstant) {
        let refusal = self.entries.remove(&sender.member).filter(|old| old.seat == seat).and_then(|old| old.refusal);
        let own = Own { seat, sender: sender.clone(), value: value.to_owned(), set_at: now, refusal };
        self.entries.insert(sender.member, own);
        self.due.insert(sender.member);
        self.gone.remove(&sender.member);
    }

    /// Removes the entry of a join. The owner goes on listing it for the time `stay`.
    pub(super) fn withdraw(&mut self, seat: u64, member: MemberId, stay: Duration) {
        if self.entries.get(&member).is_some_and(|own| own.seat == seat) {
            self.entries.remove(&member);
            self.due.remove(&member);
            self.gone.insert(member, stay);
        }
    }

    /// Returns false if too many wait.
    pub(super) fn broadcast(&mut self, sender: &Sender, name: &str, data: &str) -> bool {
        let has_room = self.broadcasts.len() < BROADCASTS_MAX;
        if has_room {
            self.serial += 1;
            let (sender, name, data) = (sender.clone(), name.to_owned(), data.to_owned());
            self.broadcasts.push(Outgoing { sender, serial: self.serial, name, data });
        }
        has_room
    }

    /// Has the owner judge an entry again.
    pub(super) fn repeat(&mut self, member: MemberId) {
        self.due.extend(self.entries.contains_key(&member).then_some(member));
    }

    pub(super) fn repeat_all(&mut self) {
        self.due.extend(self.entries.keys());
    }

    pub(super) fn is_empty(&self) -> bool {
        self.due.is_empty() && self.gone.is_empty() && self.broadcasts.is_empty()
    }

    /// The next message; `None` if there is nothing to tell.
    pub(super) fn take(&mut self, now: BootInstant) -> Option<Signals> {
        if self.is_empty() {
            return None;
        }
        let (mut entries, mut bytes) = (Vec::new(), 0);
        let (earlier, later): (Vec<MemberId>, Vec<_>) = self.due.iter().partition(|member| Some(**member) <= self.turn);
        for member in later.into_iter().chain(earlier) {
            if bytes >= ENTRIES_BYTES_MAX {
                break;
            }
            self.due.remove(&member);
            self.turn = Some(member);
            let Some(Own { sender, value, set_at, .. }) = self.entries.get(&member) else { continue };
            bytes += size_of::<Entry>() + sender.user.len() + sender.claims.len() + value.len();
            entries.push(Entry {
                sender: sender.clone(),
                value: value.clone(),
                age_millis: millis(now.since(*set_at)),
            });
        }
        self.round += 1;
        let gone = std::mem::take(&mut self.gone).into_iter().map(|(member, stay)| (member, millis(stay))).collect();
        Some(Signals {
            source: self.source,
            round: self.round,
            entries,
            gone,
            broadcasts: std::mem::take(&mut self.broadcasts),
        })
    }

    /// Takes the owner's answer to a message, and returns the refusals that their senders do not know yet. An entry is repeated
    /// without its client's doing, so the same refusal is told only once.
    pub(super) fn judged(&mut self, sent: &Signals, refusals: Vec<Refused>) -> Vec<Refused> {
        let (mut new, of_entries): (Vec<_>, Vec<_>) = refusals.into_iter().partition(|it| it.broadcast.is_some());
        let mut of_entries: BTreeMap<_, _> = of_entries.into_iter().map(|refused| (refused.member, refused)).collect();
        for Entry { sender, .. } in &sent.entries {
            let Some(own) = self.entries.get_mut(&sender.member) else { continue };
            let verdict = of_entries.remove(&sender.member);
            if own.refusal != verdict {
                new.extend(verdict.clone());
                own.refusal = verdict;
            }
        }
        new
    }
}

fn millis(time: Duration) -> u32 {
    u32::try_from(time.as_millis()).unwrap_or(u32::MAX)
}
