//! The steps of a split before its log entry: each voter prepares (rule S1), and the owner pauses (S2) and proposes (S3). After any
//! failure the shard goes on serving. [`crate::state::halves`] applies the entry.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::oneshot;

use berth_node_storage::record::{Batch, Split};
use berth_node_storage::store;
use berth_shared::ids::{NodeId, Term};
use berth_shared::part::{Part, SHARDS_MAX};
use berth_shared::round_trip::TimeLimit;
use berth_shared::seam::Seams;
use berth_shared::seam::simulation::{self, SplitStep};

use crate::Shard;
use crate::executor::pause::Pause;
use crate::group::{Group, Observed};

/// Limit on a shard's unsent messages, and likewise on its parked ones and its backlogs. All are divided during the pause.
const MESSAGES_MAX: usize = 50_000;
/// Limit on a shard's idempotency keys from before cluster version 9. Their index is copied during the pause.
const KEYS_IN_MEMORY_MAX: usize = 50_000;
/// Limit on the pause of decisions before the split is proposed. It has the same round trips as the preparation of a hand-off.
const CATCH_UP_MAX: TimeLimit = TimeLimit::from_millis(200).plus_trips(5);
/// Time after which [`propose`] stops waiting for the entry to be applied.
const APPLYING_MAX: TimeLimit = TimeLimit::from_secs(2).plus_trips(2);
/// Pause before a proposal with an unknown result is repeated.
const REPEAT_PAUSE: Duration = Duration::from_millis(100);

/// The reason why a voter cannot prepare a split now.
#[derive(Debug, thiserror::Error)]
pub enum Refusal {
    #[error("its replica is {0}, and has yet to catch up")]
    OtherPart(Part),
    #[error("a cluster cannot have more than {SHARDS_MAX} shards")]
    Limit,
    #[error("its disk is low; free some space or enlarge the disk")]
    Disk,
    #[error("more than {MESSAGES_MAX} messages wait to be sent; see /v1/agenda for their receivers")]
    Unsent,
    #[error("more than {MESSAGES_MAX} messages are parked; retry or discard them, see /v1/agenda")]
    Parked,
    #[error("more than {MESSAGES_MAX} messages wait for slow receivers; `berth status` names one")]
    Backlogged,
    #[error(
        "it has {0} idempotency keys from an earlier release in memory, too many to copy; they expire within shard.key_lifetime"
    )]
    Keys(usize),
    #[error("its store cannot prepare the split: {0}")]
    Store(#[from] store::Error),
}

/// The reason why the owner has not split the shard.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("this node does not own the shard, or not any more")]
    NotOwner,
    #[error("the shard is {0}, which is not the part to be split")]
    OtherPart(Part),
    #[error("the members of its group are changing")]
    MembersChanging,
    #[error("the commands in flight were not applied in time")]
    NotSettled,
    #[error("node {0} did not confirm in time that it has the whole log")]
    NotReached(NodeId),
    /// The entry may still be applied.
    #[error("the split was proposed, and is not applied yet")]
    NotApplied,
}

/// Checks that this replica can split `part` quickly, and does the expensive work in advance. It may be repeated or cancelled,
/// and a split without it is only slower.
pub async fn prepare(shard: &Shard, part: Part, disk_is_low: bool) -> Result<(), Refusal> {
    if shard.part() != part {
        return Err(Refusal::OtherPart(shard.part()));
    }
    let halves = part.halves().ok_or(Refusal::Limit)?;
    if disk_is_low {
        return Err(Refusal::Disk);
    }
    let (keys, parked) = {
        let machine = shard.machine();
        (machine.window.len_in_memory(), machine.agenda.parked())
    };
    if keys > KEYS_IN_MEMORY_MAX || !shard.state.residency.has_room_for_keys(keys) {
        return Err(Refusal::Keys(keys));
    }
    if parked > MESSAGES_MAX {
        return Err(Refusal::Parked);
    }
    if shard.machine().agenda.backlogs.messages() > MESSAGES_MAX {
        return Err(Refusal::Backlogged);
    }
    if shard.sent_rows_exceed(MESSAGES_MAX).await? {
        return Err(Refusal::Unsent);
    }
    shard.store.prepare_split(shard.id, &halves.map(Part::shard)).await?;
    tracing::debug!(%part, "prepared a split");
    Ok(())
}

/// Checks that the group has only voters, and no change of members under way (rule S1).
pub fn check_group(observed: &Observed) -> Result<(), Error> {
    let is_steady = observed.learners.is_empty() && observed.configurations.len() == 1 && observed.is_committed;
    if is_steady { Ok(()) } else { Err(Error::MembersChanging) }
}

/// Splits `part`, which this node owns, in two. Once the entry is applied here, returns how long decisions were paused. The caller
/// must start no change of members meanwhile.
///
/// It may be cancelled. After the proposal, decisions and reads wait until the entry is applied or the term ends, whatever this
/// call returns.
pub async fn propose(
    shard: &Arc<Shard>,
    group: &Arc<dyn Group>,
    pause: &Pause,
    part: Part,
    seams: &Seams,
) -> Result<Duration, Error> {
    let before = observe(shard, &**group, part)?;
    let (term, begun) = (before.term, seams.clock.now());
    let left = || seams.time(CATCH_UP_MAX).saturating_sub(seams.clock.now().since(begun));
    simulation::reach(SplitStep::Pause, part);
    let paused = seams.spawner.timeout(left(), pause.begin()).await.ok_or(Error::NotSettled)?;
    let paused = paused.ok_or(Error::NotOwner)?;
    // A voter that lags might later need a snapshot, which the lower half must not send (rule S6).
    let reach = |node: NodeId| async move { (node, seams.spawner.timeout(left(), group.reach(term, node)).await) };
    let reached = join_all(before.followers.keys().copied().map(reach)).await;
    let after = observe(shard, &**group, part)?;
    if after.term != term {
        return Err(Error::NotOwner);
    }
    if after.changed != before.changed {
        return Err(Error::MembersChanging);
    }
    if let Some((node, _)) = reached.into_iter().find(|(_, has_all)| *has_all != Some(true)) {
        return Err(Error::NotReached(node));
    }
    // The wall clock could step over the lifetimes of keys, because this entry cannot carry a gap.
    let split = Split::doubling(part, shard.time_micros() + 1).ok_or(Error::OtherPart(part))?;
    tracing::info!(%part, term, index = after.last + 1, "proposing a split");
    simulation::reach(SplitStep::Propose, part);
    shard.state.holding.set_proposed(Some(term));
    let (sender, settled) = oneshot::channel();
    let proposal = Proposal { shard: shard.clone(), group: group.clone(), term, part };
    seams.spawner.spawn(async move {
        proposal.settle(Arc::new(Batch::of_split(term, split))).await;
        let _ = sender.send(());
    });
    seams.spawner.timeout(seams.time(APPLYING_MAX), settled).await;
    drop(paused);
    if shard.part() == part { Err(Error::NotApplied) } else { Ok(seams.clock.now().since(begun)) }
}

/// The owner's view of a group that may split `part`.
fn observe(shard: &Shard, group: &dyn Group, part: Part) -> Result<Observed, Error> {
    let observed = group.observe().ok_or(Error::NotOwner)?;
    if shard.split_proposed_in() == Some(observed.term) {
        return Err(Error::NotApplied);
    }
    if shard.part() != part {
        return Err(Error::OtherPart(shard.part()));
    }
    check_group(&observed).map(|()| observed)
}

/// A split for which decisions and reads are waiting. It has a task of its own, because a proposal that was cancelled halfway would
/// leave them waiting for the rest of the term.
struct Proposal {
    shard: Arc<Shard>,
    group: Arc<dyn Group>,
    term: Term,
    part: Part,
}

impl Proposal {
    /// Proposes until the split is applied or the term ends. That settles an unknown result too, because a second entry for the
    /// same part is dropped.
    async fn settle(self, batch: Arc<Batch>) {
        let Self { shard, group, term, part } = &self;
        let mut leading = group.leading();
        let attempts = async {
            while shard.part() == *part {
                let (sender, result) = oneshot::channel();
                group.propose(*term, batch.clone(), Box::new(move |proposed| drop(sender.send(proposed)))).await;
                let result = result.await;
                if shard.part() == *part {
                    tracing::info!(%part, ?result, "a split is proposed again");
                    shard.seams.spawner.sleep(REPEAT_PAUSE).await;
                }
            }
        };
        tokio::select! {
            biased;
            _ = leading.wait_for(|leading| *leading != Some(*term)) => {}
            () = attempts => {}
        }
    }
}
