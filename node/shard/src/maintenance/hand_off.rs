//! Hands a shard over to another of its replicas, with only a short pause for clients: commands in flight are answered
//! here, and undecided ones wait. A hand-off does not start if it is bound to fail, and its preparation has little
//! time. If the preparation fails, decisions continue here. If the offer fails, this node must be elected again first.

use std::time::Duration;

use berth_shared::ids::{NodeId, Term};
use berth_shared::planted::{self, Bug};
use berth_shared::round_trip::TimeLimit;
use berth_shared::seam::Seams;

use crate::executor::pause::Pause;
use crate::group::{Group, Observed};

/// A replica that has been silent for longer is not offered leadership. Heartbeats come four times as often.
const ANSWERED_MAX: TimeLimit = TimeLimit::from_millis(400).plus_trips(2);
/// Limit on the entries that the target may lack within one data centre. They are sent while decisions are paused.
const BEHIND_MAX: u64 = 256;
/// Limit on the pause of decisions before leadership is offered. Accepted commands may take two round trips. So does a fresh
/// answer of the target, because a heartbeat that is in flight comes first.
const PREPARATION_MAX: TimeLimit = TimeLimit::from_millis(200).plus_trips(5);

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("this node does not own the shard, or not any more")]
    NotOwner,
    #[error("node {0} is no voter of the group")]
    NotVoter(NodeId),
    #[error("node {0} was not heard of lately")]
    Silent(NodeId),
    #[error("node {0} lacks too many entries")]
    Behind(NodeId),
    #[error("what was decided was not applied in time")]
    NotSettled,
    #[error("node {0} did not answer in time that it has everything")]
    NotReached(NodeId),
    #[error("node {0} did not take the leadership that it was offered")]
    NotTaken(NodeId),
}

/// Makes `to` the owner of the shard that this node owns. Once `to` is known to lead, returns how long decisions were paused.
/// Ends by itself within some two seconds, plus its round trips. Callers should not drop it, because only this call takes back an offer.
pub async fn hand_off(group: &dyn Group, pause: &Pause, to: NodeId, seams: &Seams) -> Result<Duration, Error> {
    let observed = group.observe().ok_or(Error::NotOwner)?;
    check(&observed, to, seams)?;
    let term = observed.term;

    // New commands wait from here on, and those in flight are answered. So no caller is left with an unknown outcome.
    let begun = seams.clock.now();
    let left = || seams.time(PREPARATION_MAX).saturating_sub(seams.clock.now().since(begun));
    let paused = seams.spawner.timeout(left(), pause.begin()).await.ok_or(Error::NotSettled)?;
    let paused = paused.ok_or(Error::NotOwner)?;

    // The log no longer grows. Its target needs all of it, or the other voters could refuse to elect it.
    match seams.spawner.timeout(left(), group.reach(term, to)).await {
        _ if planted::is(Bug::SkipCatchUp) => {}
        Some(true) => {}
        Some(false) if group.term() != Some(term) => return Err(Error::NotOwner),
        Some(false) | None => return Err(Error::NotReached(to)),
    }

    // The transfer begins by giving up the lease. From then on the waiting commands get `WrongOwner`, although the
    // pause lasts, and even if the transfer fails.
    let taken = group.transfer(to).await;
    let pause = seams.clock.now().since(begun);
    drop(paused);
    if taken && leads(group, to, term) { Ok(pause) } else { Err(Error::NotTaken(to)) }
}

fn leads(group: &dyn Group, node: NodeId, after: Term) -> bool {
    let status = group.status();
    status.leader == Some(node) && status.term > after
}

/// Checks that the offer is likely to be accepted.
fn check(observed: &Observed, to: NodeId, seams: &Seams) -> Result<(), Error> {
    let follower = observed.followers.get(&to).filter(|_| observed.is_voter(to)).ok_or(Error::NotVoter(to))?;
    if follower.answered.is_none_or(|answered| seams.clock.now().since(answered) > seams.time(ANSWERED_MAX)) {
        return Err(Error::Silent(to));
    }

    match observed.behind(to).unwrap_or(u64::MAX) {
        _ if planted::is(Bug::SkipCatchUp) => Ok(()),
        behind if behind <= seams.round_trip.get().extend_lag(BEHIND_MAX) => Ok(()),
        _ => Err(Error::Behind(to)),
    }
}
