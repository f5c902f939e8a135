//! Workload of the clients: their behaviour, entities and writes. Pure.

use std::time::Duration;

use crate::history::{Entity, Kind, Write};

/// Behaviour of the clients of a run. In each step a client sends a request, or a short series of them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Style {
    /// Mean pause between two requests of a client.
    pub pause: Duration,
    /// Deadline that every request carries, in whole seconds.
    pub deadline: Duration,
    pub reads_percent: u64,
    /// Makes half of the reads that are neither session nor stale reads strict ones, which a quorum confirms.
    pub reads_strictly: bool,
    /// Keeps clients from using accounts, whose writes are never conditional.
    pub avoids_accounts: bool,
    /// Lets clients use documents, whose events are long.
    pub writes_documents: bool,
    /// Sends most writes to documents, so that journals and disks fill up. Needs `writes_documents`.
    pub prefers_documents: bool,
    /// Percentage of writes with an idempotency key of the client's own.
    pub keys_percent: u64,
    /// Percentage of those writes that have a sequence number in place of the key.
    pub sequences_percent: u64,
    /// Percentage of writes with a key that are retried until they are applied or rejected.
    pub retries_percent: u64,
    /// Percentage of reads with session consistency, which any replica answers that has what the client has seen.
    pub sessions_percent: u64,
    /// Percentage of the other reads that are stale ones, which any replica answers.
    pub stale_percent: u64,
    /// Percentage of steps that list a kind.
    pub listings_percent: u64,
    /// Percentage of writes to counters that are conditional on the newest version that the client has seen.
    pub conditions_percent: u64,
    /// Percentage of steps that create and delete an entity.
    pub lives_percent: u64,
    /// Percentage of steps that repeat a settled write with its key.
    pub repeats_percent: u64,
}

/// Entities that all clients share. Few, so that requests to them overlap.
pub fn entities() -> Vec<Entity> {
    let counters = (0..4).map(|number| Entity { kind: Kind::Counter, id: format!("c{number}") });
    let accounts = (0..3).map(|number| Entity { kind: Kind::Account, id: format!("a{number}") });
    let documents = (0..2).map(|number| Entity { kind: Kind::Document, id: format!("d{number}") });
    counters.chain(accounts).chain(documents).collect()
}

/// The `number`th write of `client`, unlike every other write of the run.
pub(super) fn write(kind: Kind, client: usize, number: u64, random: u64) -> Write {
    let amount = number * 1000 + client as u64;
    match kind {
        Kind::Counter => Write::Add { by: amount.cast_signed() },
        // Withdrawals are a little more frequent than deposits, so that some are refused.
        Kind::Account if random % 5 < 2 => Write::Deposit { cents: amount },
        Kind::Account => Write::Withdraw { cents: amount },
        Kind::Document => Write::Put { number: amount },
    }
}
