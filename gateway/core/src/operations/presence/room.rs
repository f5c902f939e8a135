//! The joins of one entity at one gateway. It decides what each client is told next: nothing queues up for a slow one, and one that
//! may not read the entity gets only an empty list. Pure.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use berth_shared::auth::Principal;
use berth_shared::protocol::presence::{MemberId, Refused, Source};
use berth_shared::seam::BootInstant;

use super::Told;
use super::mirror::{Mirror, Seen, others_json};
use super::outbox::Outbox;
use crate::operations::problem::Problem;

/// Limit on the untold refusals of one join. Further ones are dropped.
const REFUSALS_MAX: usize = 16;

#[derive(Debug)]
pub(super) struct PresenceRoom {
    pub(super) outbox: Outbox,
    pub(super) mirror: Mirror,
    seats: BTreeMap<u64, Seat>,
    last_seat: u64,
    last_check: u64,
}

/// A question to the owner: may these end users read the entity?
#[derive(Debug)]
pub(super) struct Check {
    number: u64,
    seats: Vec<u64>,
    pub(super) users: Vec<Principal>,
}

/// One join.
#[derive(Debug)]
struct Seat {
    member: MemberId,
    /// Set if the kind's rules apply to the caller.
    end_user: Option<Principal>,
    /// Whether its watch shows a state; `None` before the first snapshot.
    is_shown: Option<bool>,
    /// The number of the newest check that has been answered.
    checked: u64,
    /// The verdict of that check. Only a newer check lifts a denial, because a snapshot may be older.
    is_denied: bool,
    sight: Sight,
    refusals: VecDeque<Refused>,
    /// Set once the join has failed.
    end: Option<Problem>,
}

/// What a join may see, according to both its watch and its last check.
#[derive(Debug)]
enum Sight {
    Unknown,
    /// The entity is absent for this user.
    Barred {
        is_told: bool,
    },
    Open {
        list: Option<Seen>,
        broadcast_count: u64,
        was_list_last: bool,
    },
}

impl PresenceRoom {
    pub(super) fn new(source: Source) -> Self {
        Self {
            outbox: Outbox::new(source),
            mirror: Mirror::default(),
            seats: BTreeMap::new(),
            last_seat: 0,
            last_check: 0,
        }
    }

    /// Returns the number of the new seat.
    pub(super) fn enter(&mut self, member: MemberId, end_user: Option<Principal>) -> u64 {
        self.last_seat += 1;
        let (sight, refusals) = (Sight::Unknown, VecDeque::new());
        let seat = Seat { member, end_user, is_shown: None, checked: 0, is_denied: false, sight, refusals, end: None };
        self.seats.insert(self.last_seat, seat);
        self.last_seat
    }

    pub(super) fn leave(&mut self, seat: u64, stay: Duration) {
        if let Some(Seat { member, .. }) = self.seats.remove(&seat) {
            self.outbox.withdraw(seat, member, stay);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.seats.is_empty()
    }

    pub(super) fn has_reader(&self) -> bool {
        self.seats.values().any(|seat| matches!(seat.sight, Sight::Open { .. }))
    }

    /// Notes whether a join's watch shows a state, and returns whether that has changed.
    pub(super) fn admit(&mut self, number: u64, is_shown: bool) -> bool {
        let Some(seat) = self.seats.get_mut(&number) else { return false };
        let has_changed = seat.is_shown.replace(is_shown) != Some(is_shown);
        self.update_sight(number);
        has_changed
    }

    /// True if a check has denied what a watch shows. One of the two is out of date.
    pub(super) fn has_dispute(&self) -> bool {
        self.seats.values().any(|seat| seat.is_denied && seat.is_shown == Some(true))
    }

    /// `None` if no end user has joined. One who joins later needs no check, because their watch begins later too.
    pub(super) fn begin_check(&mut self) -> Option<Check> {
        let end_users = self.seats.iter().filter_map(|(number, seat)| Some((*number, seat.end_user.clone()?)));
        let (seats, users): (Vec<_>, _) = end_users.unzip();
        self.last_check += 1;
        (!seats.is_empty()).then_some(Check { number: self.last_check, seats, users })
    }

    /// Takes a verdict for each of the check's users.
    pub(super) fn end_check(&mut self, check: &Check, verdicts: &[bool]) {
        for (number, may_read) in check.seats.iter().zip(verdicts) {
            if let Some(seat) = self.seats.get_mut(number).filter(|seat| seat.checked < check.number) {
                (seat.checked, seat.is_denied) = (check.number, !may_read);
                self.update_sight(*number);
            }
        }
    }

    /// A new reader gets no earlier broadcast.
    fn update_sight(&mut self, seat: u64) {
        let Some(seat) = self.seats.get_mut(&seat) else { return };
        let Some(may_read) = seat.is_shown.map(|is_shown| is_shown && !seat.is_denied) else { return };

        if !matches!(seat.sight, Sight::Unknown) {
            if matches!(seat.sight, Sight::Open { .. }) == may_read {
                return;
            }
            self.outbox.repeat(seat.member);
        }
        seat.sight = match may_read {
            true => Sight::Open { list: None, broadcast_count: self.mirror.broadcast_count(), was_list_last: false },
            false => Sight::Barred { is_told: false },
        };
    }

    pub(super) fn refuse(&mut self, refusals: &[Refused]) {
        for refused in refusals {
            let seats = self.seats.values_mut().filter(|seat| seat.member == refused.member);
            for seat in seats.filter(|seat| seat.refusals.len() < REFUSALS_MAX) {
                seat.refusals.push_back(refused.clone());
            }
        }
    }

    /// Ends one join, or else all.
    pub(super) fn end(&mut self, only: Option<u64>, problem: &Problem) {
        for (_, seat) in self.seats.iter_mut().filter(|(number, _)| only.is_none_or(|only| only == **number)) {
            seat.end = Some(problem.clone());
        }
    }

    /// The next message for a join, if it has one.
    pub(super) fn next(&mut self, seat: u64, now: BootInstant) -> Option<Told> {
        let Seat { member, sight, refusals, end, .. } = self.seats.get_mut(&seat)?;
        if let Some(problem) = end {
            return Some(Told::Ended(problem.clone()));
        }
        if let Some(Refused { broadcast, code, detail, .. }) = refusals.pop_front() {
            return Some(Told::Refused { broadcast, problem: Problem::new(code, detail) });
        }
        match sight {
            Sight::Unknown => None,
            Sight::Barred { is_told } => {
                (!std::mem::replace(is_told, true)).then(|| Told::Others(others_json(true, "", "", 0)))
            }
            Sight::Open { list, broadcast_count, was_list_last } => {
                let mut others = || self.mirror.others(*member, list).map(Told::Others);
                let mut broadcast = || self.mirror.next_broadcast(*member, broadcast_count, now).map(Told::Broadcast);
                // They take turns, so that neither starves the other at a slow client.
                let told = if *was_list_last { broadcast().or_else(others) } else { others().or_else(broadcast) }?;
                *was_list_last = matches!(told, Told::Others(_));
                Some(told)
            }
        }
    }
}
