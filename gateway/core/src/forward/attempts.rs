//! The loop of attempts for a request to one node: selects the node, sends, waits, pauses and counts. It does not know what is
//! asked.
//!
//! During a hand-off, the old owner answers `WrongOwner`, and names the new one if it knows it. `classify` learns that,
//! so the owner has moved, and the verdict is to retry at once. Otherwise the request pauses until the shard map has
//! news. Either way, the next attempt has the same idempotency key.

use std::pin::pin;
use std::time::Duration;

use berth_shared::backoff::Backoff;
use berth_shared::cluster_version::ClusterVersion;
use berth_shared::ids::{RequestId, ShardId};
use berth_shared::problem::Code;
use berth_shared::protocol::link::Link;
use berth_shared::protocol::message::Response;
use berth_shared::protocol::peer;
use berth_shared::protocol::shard_map::ShardOwner;
use berth_shared::round_trip::TimeLimit;
use berth_shared::seam::BootInstant;
use berth_shared::telemetry::Tracing;
use bytes::Bytes;

use super::acting::would_create;
use super::admitting::{Admitted, Destination};
use super::chain::Place;
use super::scoring::Score;
use super::target::{Target, Time, at_owner_too, busy, is_at_replica};
use super::verdict::{Attempt, AttemptHistory, Operation, Verdict};
use super::{ATTEMPT_TIME_MIN, ATTEMPT_TRIPS, Acting, Forward, Reply};
use crate::admission::NodePermit;
use crate::metrics::CallResult;
use crate::nodes::{CallError, Nodes};
use crate::outcomes::IfAbandoned;
use crate::router::Table;

/// Upper bound of the first pause between two attempts. It doubles with each further pause.
const PAUSE_FIRST: Duration = Duration::from_millis(10);
/// Maximum pause between two attempts.
const PAUSE_MAX: Duration = Duration::from_millis(160);

/// A shed command is not sent again with less time than this left, because that attempt might end with an unknown outcome. It
/// may wait for 1.5 s, and an overloaded node that is also moving shards may need another second to commit it.
const RETRY_TIME_MIN: TimeLimit = TimeLimit::from_millis(2500).plus_trips(ATTEMPT_TRIPS);

/// A former owner is waited for until it has been silent for this long. A failover takes longer, so it is not delayed by that.
const FORMER_OWNER_SILENCE: Duration = Duration::from_millis(500);

/// What a command that is sent again must know of earlier attempts that may still run (rule G2).
#[derive(Clone, Copy, Debug)]
pub(crate) struct Unsettled {
    attempts: u32,
    /// Identifies the cluster that got them.
    replacements: u64,
}

/// The part of a request that is the same in all its attempts.
#[derive(Clone, Copy, Debug)]
pub(super) struct Errand<'a> {
    pub(super) operation: Operation,
    pub(super) acting: Acting<'a>,
    pub(super) target: Target<'a>,
    pub(super) time: Time<'a>,
    /// Set for a command in a chain.
    pub(super) linked: Option<Linked<'a>>,
}

/// The part of an errand that ties a command to its chain.
#[derive(Clone, Copy, Debug)]
pub(super) struct Linked<'a> {
    pub(super) place: &'a Place,
    pub(super) request: RequestId,
    pub(super) link: Link,
}

impl Unsettled {
    /// The state after one further attempt with an unknown result. It went to the cluster that `replacements` identifies.
    pub(super) fn after(earlier: Option<Self>, replacements: u64) -> Self {
        let earlier = earlier.unwrap_or(Self { attempts: 0, replacements });
        Self { attempts: earlier.attempts + 1, ..earlier }
    }
}

impl Errand<'_> {
    /// True for a command that is sent before its turn. It gets a single attempt, because the one that it follows may be over then.
    fn is_early(&self) -> bool {
        self.linked.is_some_and(|linked| linked.link.after.is_some())
    }
}

impl<N: Nodes> Forward<N> {
    /// Makes attempts until `verdict` ends the request or its time is over. `fits` accepts the responses that match the request.
    pub(super) fn attempt<'a>(
        &self,
        operation: Operation,
        acting: Acting<'a>,
        target: Target<'a>,
        time: Time<'a>,
        encode: impl FnMut(ShardId, u32) -> Option<Bytes>,
        fits: impl Fn(&Response<'_>) -> bool,
    ) -> impl Future<Output = Result<Reply, Code>> {
        self.attempt_after(Errand { operation, acting, target, time, linked: None }, None, encode, fits)
    }

    /// Like [`Self::attempt`], but continues the `earlier` attempts.
    pub(super) async fn attempt_after(
        &self,
        errand: Errand<'_>,
        earlier: Option<Unsettled>,
        mut encode: impl FnMut(ShardId, u32) -> Option<Bytes>,
        fits: impl Fn(&Response<'_>) -> bool,
    ) -> Result<Reply, Code> {
        let Errand { operation, target, time, .. } = errand;
        let mut history = AttemptHistory::new(operation, earlier.is_some());
        let mut attempts = earlier.map_or(0, |earlier| earlier.attempts);
        let mut pauses = 0;
        let mut admitted = None;
        let mut replacements = earlier.map_or_else(|| self.nodes.replacements(), |earlier| earlier.replacements);
        // The owner's refusal of the last attempt of a command. It names the cause, such as an entity that cannot be read.
        let mut unavailable = None;

        while time.deadline.since(self.now()) >= ATTEMPT_TIME_MIN {
            // Rule G2: another cluster cannot tell what became of an earlier attempt, and would run the command again.
            let before = std::mem::replace(&mut replacements, self.nodes.replacements());
            if history.is_unsettled() && before != replacements {
                break;
            }

            attempts += 1;
            let score =
                if attempts == 1 && !errand.is_early() { Score::begin(self, operation, target, time) } else { None };
            let Call { shard, asked, span, result } =
                self.call(&errand, history, attempts, replacements, &mut admitted, &mut encode).await;

            let attempt = match &result {
                // The response may be of either cluster, so it is neither learnt from nor delivered.
                Ok(_) if replacements != self.nodes.replacements() => Attempt::MaybeExecuted,
                Ok(frame) => at_owner_too(self.classify(peer::decode(frame).ok(), &fits, time), target, attempts),
                Err(attempt) => *attempt,
            };
            self.metrics.count_call(call_result(attempt));
            if let Some(admitted) = &admitted {
                self.observe(admitted, attempt, result.as_ref().map_or(0, Bytes::len), span);
            }

            let table = self.nodes.table();
            let owner = owner(&table, target);
            // After a split, the key's new shard often has the same owner.
            let moved = owner.is_some_and(|owner| owner.shard != shard || Some(&owner.address) != asked.as_ref());
            if let Some(score) = score {
                score.end(attempt, moved);
            }
            let verdict = history.judge(attempt, moved);
            if matches!(verdict, Verdict::RetryAtOnce | Verdict::RetryAfterPause) {
                note_retry(asked.as_deref(), attempt);
            }

            // A request that a node may still be working on keeps its place, also during pauses. So a silent node cannot
            // accumulate more requests than its limit.
            admitted = admitted.filter(|_| attempt == Attempt::MaybeExecuted || history.is_unsettled());

            let is_explained =
                matches!(attempt, Attempt::Refused { code: Code::Unavailable, .. }) && operation.is_command();
            let unsettled = history.is_unsettled().then_some(Unsettled { attempts, replacements });
            unavailable = result.as_ref().ok().filter(|_| is_explained).map(|frame| Reply {
                shard,
                frame: frame.clone(),
                unsettled,
            });

            match (verdict, result) {
                (Verdict::Deliver, Ok(frame)) => {
                    if let Some(address) = asked.filter(|_| !matches!(target, Target::Anyone)) {
                        crate::served_by::note(shard, &address);
                    }
                    return Ok(Reply { shard, frame, unsettled });
                }
                (Verdict::GiveUp(code), _) => return Err(code),
                _ if errand.is_early() => return Err(history.expired()),
                (Verdict::RetryAtOnce, _) => {}
                // Without a response there is nothing to deliver.
                (Verdict::RetryAfterPause | Verdict::Deliver, _) => {
                    let pause = pause(pauses, self.seams.random.next_u64());
                    pauses += 1;
                    let left = time.deadline.since(self.now());
                    self.pause(target, attempt, owner, pause.min(left)).await;
                }
            }
        }

        // No attempt is left. The owner's last refusal names the cause, but it also promises that nothing was applied.
        // So it is delivered only if no attempt may still run (rule G2).
        unavailable.filter(|_| !history.is_unsettled()).ok_or(history.expired())
    }

    /// Selects a node, waits until it has room, and makes one call.
    async fn call(
        &self,
        errand: &Errand<'_>,
        history: AttemptHistory,
        attempt: u32,
        replacements: u64,
        admitted: &mut Option<Admitted>,
        encode: &mut impl FnMut(ShardId, u32) -> Option<Bytes>,
    ) -> Call {
        let Errand { operation, acting, mut target, ref time, .. } = *errand;
        let (shard, asked) = match target {
            Target::Owner(key) | Target::Replica { key, .. } => match self.nodes.table().place(key) {
                Some((shard, owner)) => (shard, owner.map(|owner| owner.address.clone())),
                None => (ShardId(0), None),
            },
            Target::Anyone => (ShardId(0), self.nodes.anyone(attempt)),
        };

        let replica = match target {
            Target::Replica { start, .. } if is_at_replica(attempt) => self.nodes.replica(shard, start, attempt / 2),
            _ => None,
        };
        // Without a replica to ask, the owner is asked.
        if let (None, Target::Replica { key, .. }) = (&replica, target) {
            target = Target::Owner(key);
        }
        let is_follower = replica.is_some() && replica != asked;
        let asked = replica.or(asked);

        let unsent = |asked, attempt| Call { shard, asked, span: [time.deadline; 2], result: Err(attempt) };
        let Some(address) = asked.as_deref() else { return unsent(None, Attempt::NoOwner) };

        // A place that the request has kept from an earlier attempt counts only at the same node.
        admitted.take_if(|admitted| admitted.node.address() != address);
        if let (None, Some(load)) = (&admitted, time.load) {
            match self.admit(Destination { target, shard, address, is_follower }, load, history, time.deadline).await {
                Ok(new) => *admitted = Some(new),
                Err(attempt) => return unsent(asked, attempt),
            }
        }

        // Rule G2 would keep the refusal of an unsettled command from its client, so that one waits in the node's queue.
        let is_sheddable = operation.is_command() && !history.is_unsettled();
        let wrap = |request| match is_sheddable {
            true => acting.wrap_sheddable(request, self.admission.latency_target()),
            false => acting.wrap(request),
        };

        // Another cluster may have taken the address while the request waited.
        let payload = encode(shard, attempt).filter(|_| replacements == self.nodes.replacements());
        let payload = payload.and_then(|request| self.link(errand, address, request)).and_then(wrap);
        let Some(payload) = payload else { return unsent(asked, Attempt::NotExecuted) };

        let now = self.now();
        let until = time.of_attempt(operation, target, now, self.attempt_time());
        let settled = admitted.as_ref().filter(|_| is_sheddable).map(|admitted| &admitted.node);
        let moved = self.until_moved(target, address, settled);

        // A node ends a long read when its caller leaves.
        let lasting = admitted.as_ref().filter(|_| operation != Operation::LongRead);
        let awaited = IfAbandoned::new(|| lasting.iter().for_each(|admitted| admitted.slot.abandon(now, until)));
        let result = self.send(target, address, payload, until, pin!(moved), time.wait_until.is_some()).await;
        awaited.finish();
        Call { shard, asked, span: [now, until], result }
    }

    /// Adds a command's link to its request, and tells its chain of the attempt. A node of the previous release knows no links, so it
    /// gets each command only in its turn.
    fn link(&self, errand: &Errand<'_>, address: &str, request: Bytes) -> Option<Bytes> {
        let (Some(linked), Target::Owner(key)) = (errand.linked, errand.target) else { return Some(request) };
        if self.nodes.version(address).is_none_or(|version| version < ClusterVersion::LINKED_COMMANDS) {
            return (!errand.is_early()).then_some(request);
        }

        linked.place.note_sent(linked.request, key);
        linked.link.wrap(&request)
    }

    /// Ends when another node than the one at `address` has become the owner, because the former one may stay silent.
    ///
    /// `settled` is the permit of a command that no earlier attempt may have run. It waits a moment for a former owner that is alive.
    /// After a hand-off, that one reports that it has not run the command, so the next owner can still refuse it (rule G2).
    pub(super) async fn until_moved(&self, target: Target<'_>, address: &str, settled: Option<&NodePermit>) {
        let Target::Owner(key) = target else { return std::future::pending().await };
        self.nodes.until(key, |owner| owner.is_some_and(|owner| owner.address != address)).await;

        let silence = settled.and_then(NodePermit::last_answer).map(|at| self.now().since(at));
        if let Some(left) = silence.and_then(|silence| FORMER_OWNER_SILENCE.checked_sub(silence)) {
            // Boxed, because every request would otherwise need room for this timer.
            Box::pin(self.seams.spawner.sleep(left)).await;
        }
    }

    /// Sends a request to `address` and waits for the response, no longer than `until`, and only until it is `given_up`. `waits`
    /// marks a long poll.
    async fn send(
        &self,
        target: Target<'_>,
        address: &str,
        payload: Bytes,
        until: BootInstant,
        given_up: impl Future<Output = ()> + Send,
        waits: bool,
    ) -> Result<Bytes, Attempt> {
        let sent = match waits {
            false => self.nodes.call(address, payload, until, given_up).await,
            true => self.nodes.poll(address, payload, until, given_up).await,
        };
        sent.map_err(|error| match error {
            CallError::Busy => busy(target),
            CallError::NotExecuted => Attempt::NotExecuted,
            CallError::MaybeExecuted => Attempt::MaybeExecuted,
        })
    }

    /// Classifies a response, and learns the owner that it may name.
    fn classify(
        &self,
        response: Option<Response<'_>>,
        fits: &impl Fn(&Response<'_>) -> bool,
        time: Time<'_>,
    ) -> Attempt {
        match response {
            Some(Response::Refused(refusal)) => {
                let decided = refusal.seen.is_some() || refusal.replayed || would_create(&refusal);
                Attempt::Refused { code: refusal.code, decided }
            }
            Some(Response::Shed(_)) => {
                Attempt::Shed { is_late: time.deadline.since(self.now()) < self.time(RETRY_TIME_MIN) }
            }
            Some(Response::WrongOwner { owner }) => {
                if let Some(owner) = owner {
                    self.nodes.learn(owner);
                }
                Attempt::WrongOwner
            }
            Some(Response::Stale { answer, .. }) => match peer::decode(answer) {
                Ok(Response::Stale { .. } | Response::WrongOwner { .. }) | Err(_) => Attempt::MaybeExecuted,
                Ok(inner) => self.classify(Some(inner), fits, time),
            },
            Some(response) if fits(&response) => Attempt::Answered,
            _ => Attempt::MaybeExecuted,
        }
    }

    /// Waits for `pause`, or until the known owner differs from `known`. A change wakes only the requests for this shard, which
    /// admission control bounds.
    async fn pause(&self, target: Target<'_>, after: Attempt, known: Option<&ShardOwner>, pause: Duration) {
        let (Target::Owner(key) | Target::Replica { key, .. }) = target else {
            return self.seams.spawner.sleep(pause).await;
        };
        if suggests_stale_map(after) {
            self.nodes.report_stale_map();
        }
        let news = self.nodes.until(key, |owner| owner != known);
        self.seams.spawner.timeout(pause, news).await;
    }
}

fn owner<'a>(table: &'a Table, target: Target<'_>) -> Option<&'a ShardOwner> {
    let (Target::Owner(key) | Target::Replica { key, .. }) = target else { return None };
    table.place(key).and_then(|(_, owner)| owner)
}

/// Result of one call.
struct Call {
    shard: ShardId,
    /// Address of the node that was asked, if there was one.
    asked: Option<String>,
    /// When the attempt was sent, and its deadline.
    span: [BootInstant; 2],
    /// The frame of the response.
    result: Result<Bytes, Attempt>,
}

/// Returns whether a change of owner would explain the end of an attempt. A busy node is still there.
fn suggests_stale_map(attempt: Attempt) -> bool {
    match attempt {
        Attempt::NoOwner | Attempt::WrongOwner | Attempt::NotExecuted | Attempt::MaybeExecuted => true,
        Attempt::Refused { code, .. } => code == Code::Unavailable,
        Attempt::Answered | Attempt::Shed { .. } | Attempt::NodeBusy | Attempt::Excess => false,
    }
}

/// The pause after `earlier` pauses: exponential back-off up to a limit, randomly reduced by up to a half, so that gateways do
/// not retry in step.
pub(super) fn pause(earlier: u32, random: u64) -> Duration {
    let longest = Backoff::new(PAUSE_FIRST, PAUSE_MAX).after(earlier);
    let half = longest / 2;
    half + Duration::from_nanos(random % (half.as_nanos() as u64 + 1))
}

/// Notes in the request's span that an attempt at `node` has to be repeated.
pub(super) fn note_retry(node: Option<&str>, attempt: Attempt) {
    let cause = match attempt {
        Attempt::Refused { code, .. } => code.as_str(),
        Attempt::Shed { .. } => Code::Overloaded.as_str(),
        _ => call_result(attempt).label(),
    };
    Tracing::add_event("retry", &[("berth.node", node.unwrap_or_default()), ("berth.cause", cause)]);
}

pub(super) fn call_result(attempt: Attempt) -> CallResult {
    match attempt {
        Attempt::Answered => CallResult::Answered,
        Attempt::Refused { .. } | Attempt::Shed { .. } => CallResult::Refused,
        Attempt::WrongOwner => CallResult::WrongOwner,
        Attempt::NoOwner => CallResult::NoOwner,
        Attempt::NodeBusy | Attempt::Excess => CallResult::NodeBusy,
        Attempt::NotExecuted => CallResult::NotExecuted,
        Attempt::MaybeExecuted => CallResult::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn pauses_grow_to_a_limit_and_vary(earlier: u32, random: u64) {
            let longest = (10_u64 << earlier.min(4)).min(160);
            let pause = pause(earlier, random);
            prop_assert!(pause >= Duration::from_millis(longest) / 2 && pause <= Duration::from_millis(longest), "{pause:?}");
        }
    }
}
