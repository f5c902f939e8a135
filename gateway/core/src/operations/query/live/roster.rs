//! The members who share a read. Each run names them, and the node's verdicts hold for that run alone.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use berth_shared::auth::Principal;
use berth_shared::protocol::views::VIEWERS_MAX;
use parking_lot::Mutex;

/// Limit on the names and claims of a roster, which must fit into a request.
const BYTES_MAX: usize = 512 * 1024;

#[derive(Debug, Default)]
pub(super) struct Roster(Mutex<Seats>);

/// A member's place on a roster, until it is dropped. Seats are numbered from 1, in the order of their arrival.
#[derive(Debug)]
pub(super) struct Seat {
    roster: Arc<Roster>,
    pub(super) number: u64,
}

/// The members at one moment, each with the number of its seat.
pub(super) type Members = Vec<(u64, Principal)>;
/// The seats of the members who may have an answer.
pub(super) type Admitted = BTreeSet<u64>;

#[derive(Debug, Default)]
struct Seats {
    by_number: BTreeMap<u64, Principal>,
    made: u64,
}

impl Roster {
    /// `None` if the roster is full. An empty one is not.
    pub(super) fn join(self: &Arc<Self>, principal: &Principal) -> Option<Seat> {
        let mut seats = self.0.lock();
        let sizes = seats.by_number.values().map(|member| member.name.len() + member.claims.as_json().len());
        if seats.by_number.len() >= VIEWERS_MAX || sizes.sum::<usize>() >= BYTES_MAX {
            return None;
        }
        seats.made += 1;
        let number = seats.made;
        seats.by_number.insert(number, principal.clone());
        Some(Seat { roster: self.clone(), number })
    }

    pub(super) fn members(&self) -> Members {
        self.0.lock().by_number.iter().map(|(number, member)| (*number, member.clone())).collect()
    }

    /// Leaves a member out of later runs.
    pub(super) fn dismiss(&self, number: u64) {
        self.0.lock().by_number.remove(&number);
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        self.roster.dismiss(self.number);
    }
}
