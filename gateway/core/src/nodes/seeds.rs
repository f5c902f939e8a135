//! Follows the addresses of the seeds in DNS, and ranks them for connecting.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use berth_shared::net::seeds::{Current, StandsFor};
use tokio::sync::watch;

use super::{Change, Connections};

/// Maximum time between two lookups of a name. New nodes are usually learnt from others sooner.
pub(super) const REFRESH_MAX: Duration = Duration::from_secs(30);

/// Updates the connections whenever the addresses of the seeds change, until the connections are dropped.
pub(super) async fn follow(connections: Weak<Connections>, mut changes: watch::Receiver<Arc<Current>>) {
    while changes.changed().await.is_ok() {
        let Some(connections) = connections.upgrade() else { return };
        connections.change(|_| Change::Other);
    }
}

/// Splits the addresses of the seeds: configured ones rank before those that nodes have `told`, and those known only from DNS
/// rank after them. A configured name under which nodes already know a node stands for that node, which is not connected a second
/// time by its address.
pub(super) fn by_rank<'a>(seeds: &'a Current, told: &BTreeSet<&String>) -> (Vec<&'a String>, Vec<&'a String>) {
    let (mut first, mut last) = (Vec::new(), Vec::new());
    for seed in seeds.seeds() {
        match &seed.stands_for {
            StandsFor::Itself => first.push(&seed.configured),
            StandsFor::Addresses(addresses) if !told.contains(&seed.configured) => last.extend(addresses),
            StandsFor::Addresses(_) | StandsFor::Nothing(_) | StandsFor::Unknown => {}
        }
    }
    (first, last)
}
