//! Coalesces appends. After every commit the library sends an append without entries, only to tell a member the commit index;
//! under load that doubles the number of appends. The next entries carry the commit index too, so an empty append waits for
//! them briefly, and is dropped when they come. The waits of all groups of a node end at the same moments, so that their empty
//! appends leave together, and wake the member once. The commit of a split does not wait, because the upper half does.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{Fuse, Stream, StreamExt};
use openraft::EntryPayload;
use openraft::raft::AppendEntriesRequest;

use berth_shared::ids::LogIndex;
use berth_shared::seam::{BootInstant, Seams};

use super::{Runtime, Types};

/// Interval between the moments at which members learn of commits that no entries follow.
const INTERVAL: Duration = Duration::from_millis(20);
/// Minimum wait for entries.
const LINGER_MIN: Duration = Duration::from_millis(10);

/// Appends to one member, in order, without those that a later one supersedes.
pub(super) struct Coalesced<S, R: Runtime> {
    requests: Fuse<S>,
    held: Option<Held<R>>,
    /// Index of a split that was sent, until its commit is.
    split: Option<LogIndex>,
    seams: Seams,
}

struct Held<R: Runtime> {
    request: AppendEntriesRequest<Types<R>>,
    /// Set once no other append is pending.
    until: Option<BoxFuture<'static, ()>>,
}

impl<S: Stream, R: Runtime> Coalesced<S, R> {
    pub(super) fn new(requests: S, seams: Seams) -> Self {
        Self { requests: requests.fuse(), held: None, split: None, seams }
    }

    /// True if `request` has no entries, and is not the first to tell that a split is committed.
    fn may_wait(&mut self, request: &AppendEntriesRequest<Types<R>>) -> bool {
        if let Some(last) = request.entries.last() {
            let is_split = matches!(&last.payload, EntryPayload::Normal(proposal) if proposal.0.split().is_some());
            self.split = is_split.then(|| last.log_id.index());
            return false;
        }
        let committed = request.leader_commit.as_ref().map(openraft::LogId::index);
        self.split.take_if(|split| committed >= Some(*split)).is_none()
    }
}

/// Time from `now` until an empty append is sent.
fn linger(now: BootInstant) -> Duration {
    BootInstant((now + LINGER_MIN).0.next_multiple_of(INTERVAL.as_nanos() as u64)).since(now)
}

impl<S, R> Stream for Coalesced<S, R>
where
    S: Stream<Item = AppendEntriesRequest<Types<R>>> + Unpin,
    R: Runtime,
{
    type Item = AppendEntriesRequest<Types<R>>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = &mut *self;
        loop {
            match this.requests.poll_next_unpin(context) {
                Poll::Ready(Some(request)) if this.may_wait(&request) => match &mut this.held {
                    Some(held) => held.request = request,
                    None => this.held = Some(Held { request, until: None }),
                },
                Poll::Ready(Some(request)) => {
                    this.held = None;
                    return Poll::Ready(Some(request));
                }
                Poll::Ready(None) => return Poll::Ready(this.held.take().map(|held| held.request)),
                Poll::Pending => {
                    let Some(held) = &mut this.held else { return Poll::Pending };
                    let Seams { spawner, clock, .. } = &this.seams;
                    let until = held.until.get_or_insert_with(|| Box::pin(spawner.sleep(linger(clock.now()))));
                    std::task::ready!(until.as_mut().poll(context));
                    return Poll::Ready(this.held.take().map(|held| held.request));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use openraft::EntryPayload;
    use tokio::sync::mpsc;

    use super::*;
    use crate::SimulatedRuntime;
    use crate::message::Vote;
    use crate::to_raft;
    use berth_shared::ids::{LogId, ReplicaId};

    type Append = AppendEntriesRequest<Types<SimulatedRuntime>>;

    type Tested = Coalesced<Pin<Box<dyn Stream<Item = Append> + Send>>, SimulatedRuntime>;

    /// An append of `entries` entries after index `after`, with commit index `committed`.
    fn append(after: u64, entries: u64, committed: u64) -> Append {
        let id = |index| to_raft(LogId { term: 1, index });
        let entry = |index| openraft::Entry { log_id: id(index), payload: EntryPayload::Blank };
        let vote = Vote { term: 1, replica: ReplicaId(1), committed: true };
        Append {
            vote: vote.to_raft::<SimulatedRuntime>(),
            prev_log_id: Some(id(after)),
            entries: (after + 1..=after + entries).map(entry).collect(),
            leader_commit: Some(id(committed)),
        }
    }

    fn coalesced() -> (mpsc::UnboundedSender<Append>, Tested) {
        let (sender, receiver) = mpsc::unbounded_channel();
        let requests = futures_util::stream::unfold(receiver, |mut receiver| async move {
            receiver.recv().await.map(|request| (request, receiver))
        });
        (sender, Coalesced::new(Box::pin(requests), Seams::simulated(1)))
    }

    /// Number of entries and commit index of the next append, and its delay in milliseconds.
    async fn next(coalesced: &mut Tested) -> Option<(usize, u64, u128)> {
        let clock = berth_shared::seam::clock::TokioClock::new();
        let from = berth_shared::seam::Clock::now(&clock);
        let request = coalesced.next().await?;
        let took = berth_shared::seam::Clock::now(&clock).since(from).as_millis();
        Some((request.entries.len(), request.leader_commit.unwrap().index, took))
    }

    #[tokio::test(start_paused = true)]
    async fn entries_pass_at_once_and_make_word_of_a_commit_before_them_needless() {
        let (sender, mut coalesced) = coalesced();
        for request in [append(0, 1, 0), append(1, 0, 1), append(1, 2, 1), append(3, 0, 2), append(3, 0, 3)] {
            sender.send(request).unwrap();
        }
        assert_eq!(next(&mut coalesced).await, Some((1, 0, 0)));
        assert_eq!(next(&mut coalesced).await, Some((2, 1, 0)));
        assert_eq!(next(&mut coalesced).await, Some((0, 3, 20)), "the newest of those that nothing follows");
        sender.send(append(3, 1, 3)).unwrap();
        assert_eq!(next(&mut coalesced).await, Some((1, 3, 0)));
    }

    #[test]
    fn commits_of_different_moments_are_told_together() {
        let at = |millis: u64| BootInstant(millis * 1_000_000);
        let told = [991, 1000, 1010, 1011].map(|millis| at(millis) + linger(at(millis)));
        assert_eq!(told, [at(1020), at(1020), at(1020), at(1040)]);
    }

    #[tokio::test(start_paused = true)]
    async fn the_last_one_is_not_lost() {
        let (sender, mut coalesced) = coalesced();
        sender.send(append(1, 0, 1)).unwrap();
        drop(sender);
        assert_eq!(next(&mut coalesced).await, Some((0, 1, 0)));
        assert_eq!(next(&mut coalesced).await, None);
        assert_eq!(next(&mut coalesced).await, None);
    }
}
