//! Notices a source that was started from a copy of a cluster's disks. It has that cluster's id and origins, so the writes of each
//! would replace those of the other.
//!
//! A replicator keeps raising the version of one entity in the source, and then notes that version in the target. A copy misses
//! some of these steps, and is therefore behind the note.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::Replicator;
use super::error::Error;
use super::record::{Pair, PassReason};
use crate::time;

const INTERVAL: Duration = Duration::from_secs(5);

/// The entity's state in both clusters.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Step {
    /// Only in the target.
    version: u64,
    /// Tells two copies apart that have taken the same number of steps.
    random: String,
}

/// Fails if the source is behind what the target has noted of it. Changes nothing.
pub(super) async fn check(replicator: &Replicator, pair: &Pair) -> Result<(), Error> {
    let id = pair.step_id();
    // The note is read first, so that another replicator's step in between does no harm.
    let Some((_, noted)) = replicator.target.load_as::<Step>(&id).await? else { return Ok(()) };
    let (version, step) = replicator.source.load_as::<Step>(&id).await?.unwrap_or_default();
    let is_behind = version < noted.version || (version == noted.version && step.random != noted.random);
    // A recovery or restore since `pair` was seen explains that too.
    if is_behind && replicator.survey().await?.0.source == pair.source {
        return Err(Error::Copied { id });
    }
    Ok(())
}

pub(super) async fn step(replicator: &Replicator, pair: &Pair) -> Result<(), Error> {
    check(replicator, pair).await?;
    let (id, mut step) = (pair.step_id(), Step { version: 0, random: format!("{:016x}", replicator.source.random()) });
    step.version = replicator.source.store(&id, &step).await?;
    replicator.target.store(&id, &step).await.map(drop)
}

/// Takes steps until the source turns out to be a copy. The rounds report outages.
pub(super) async fn watch(replicator: &Replicator, pair: &Pair) -> PassReason {
    if !replicator.is_audited {
        return std::future::pending().await;
    }
    loop {
        time::sleep(INTERVAL).await;
        if let Err(Error::Copied { .. }) = step(replicator, pair).await {
            return PassReason::Lost(super::Side::Source);
        }
    }
}
