//! Applies the limits per caller to commands. Streams and watches are counted where their permits are made.

use std::num::NonZeroU64;

use berth_shared::auth::Principal;
use berth_shared::key::EntityKey;
use berth_shared::problem::Code;
use berth_shared::protocol::message::{KeyOrigin, Response};
use berth_shared::seam::BootInstant;
use http::HeaderValue;

use super::Operations;
use super::problem::Problem;
use crate::admission::LimitReached;
use crate::admission::callers::{Exceeded, Spent};
use crate::forward::{Action, Command, Creation, Reply, Unsettled, idempotency_key};
use crate::nodes::Nodes;

impl<N: Nodes> Operations<N> {
    /// Charges the command's idempotency key to its caller. A sequence number counts as a lasting key.
    pub(super) fn charge_key(&self, command: &Command<'_>) -> Result<(), Problem> {
        if self.callers.limits(command.principal).idempotency_keys_per_day == 0 {
            return Ok(());
        }
        let is_own = |key: &HeaderValue| idempotency_key::origin(key.to_str().unwrap_or_default()) == KeyOrigin::Client;
        let is_lasting = command.sequence.is_some() || command.idempotency_key.as_ref().is_some_and(is_own);
        let key = command.idempotency_key.as_ref().filter(|_| command.sequence.is_none());
        let spent = if is_lasting { Spent::OwnKey(key.and_then(|key| hash(command.key, key))) } else { Spent::MadeKey };
        self.charge(command.principal, spent)
    }

    /// Forwards a command, and charges its caller if it creates an entity. Only the owner can tell that, so it is first asked to
    /// create nothing. Commands to existing entities, retries and refused commands thus cost nothing, and take one round trip.
    pub(super) async fn forward_within_limits(
        &self,
        command: Command<'_>,
        key: &HeaderValue,
    ) -> Result<Result<Reply, Code>, Problem> {
        let is_limited = self.callers.limits(command.principal).creations_per_minute > 0;
        let asks = is_limited && matches!(command.action, Action::Run(_));
        let deadline = self.seams.clock.now() + command.time;
        let creation = if asks { Creation::AskFirst } else { Creation::Allow };
        let earlier = match self.forward.execute(&command, key, creation, None).await {
            Ok(reply) if asks && reply.would_create() => reply.unsettled(),
            result => return Ok(result),
        };
        // Boxed, or the future of every command would have room for a second one.
        Box::pin(self.forward_creation(command, key, deadline, earlier)).await
    }

    /// Forwards a command to an entity without events. Its caller is charged first, and gets that back if it creates nothing.
    ///
    /// An `earlier` attempt creates nothing, but may still run after another caller has created the entity. So rule G2 applies to it.
    async fn forward_creation(
        &self,
        mut command: Command<'_>,
        key: &HeaderValue,
        deadline: BootInstant,
        mut earlier: Option<Unsettled>,
    ) -> Result<Result<Reply, Code>, Problem> {
        let (clock, principal) = (&self.seams.clock, command.principal);
        if self.callers.spend(principal, Spent::Creation, clock.now()).is_err() {
            // A command that creates nothing still works, and a stranger must not learn that the entity is absent.
            command.time = deadline.since(clock.now());
            earlier = match self.forward.execute(&command, key, Creation::Refuse, earlier).await {
                Ok(reply) if reply.would_create() => reply.unsettled(),
                result => return Ok(result),
            };
            match self.charge(principal, Spent::Creation) {
                Err(_) if earlier.is_some() => return Ok(Err(Code::UnknownOutcome)),
                charged => charged?,
            }
        }
        command.time = deadline.since(clock.now());
        let result = self.forward.execute(&command, key, Creation::Allow, earlier).await;
        if !may_have_created(&result) {
            self.callers.refund_creation(principal, clock.now());
        }
        Ok(result)
    }

    pub(super) fn refuse_caller(&self, exceeded: Exceeded) -> Problem {
        self.metrics.count_limit_reached(LimitReached::Caller);
        Problem::caller_limit(exceeded)
    }

    fn charge(&self, principal: &Principal, spent: Spent) -> Result<(), Problem> {
        self.callers.spend(principal, spent, self.seams.clock.now()).map_err(|exceeded| self.refuse_caller(exceeded))
    }
}

fn hash(entity: &EntityKey, key: &HeaderValue) -> Option<NonZeroU64> {
    let hash = blake3::Hasher::new().update(key.as_bytes()).update(&[0]).update(entity.as_str().as_bytes()).finalize();
    NonZeroU64::new(u64::from_le_bytes(*hash.as_bytes().first_chunk()?))
}

fn may_have_created(result: &Result<Reply, Code>) -> bool {
    match result.as_ref().map(Reply::response) {
        Ok(Response::Executed(executed)) => executed.version > 0,
        Ok(Response::Refused(refusal)) => refusal.code == Code::UnknownOutcome,
        Ok(_) => true,
        Err(code) => *code == Code::UnknownOutcome,
    }
}
