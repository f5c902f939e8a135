//! Applies the limits per caller to commands. Streams and watches are counted where their permits are made.

use std::num::NonZeroU64;

use berth_shared::auth::Principal;
use berth_shared::key::EntityKey;
use berth_shared::problem::Code;
use berth_shared::protocol::access::WOULD_CREATE;
use berth_shared::protocol::message::{KeyOrigin, Response};
use http::HeaderValue;

use super::Operations;
use super::problem::Problem;
use crate::admission::LimitReached;
use crate::admission::callers::{Exceeded, Spent};
use crate::forward::{Action, Command, Reply, idempotency_key};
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
        let no_creation = is_limited && matches!(command.action, Action::Run(_));
        let began = self.seams.clock.now();
        let result = self.forward.execute(&command, key, no_creation).await;
        if !(no_creation && result.as_ref().is_ok_and(would_create)) {
            return Ok(result);
        }
        self.charge(command.principal, Spent::Creation)?;
        let time = command.time.saturating_sub(self.seams.clock.now().since(began));
        // Boxed, or the future of every command would have room for a second one.
        Ok(Box::pin(async move { self.forward.execute(&Command { time, ..command }, key, false).await }).await)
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

/// The forwarder delivers this refusal only if no earlier attempt may still run (rule G2).
fn would_create(reply: &Reply) -> bool {
    matches!(reply.response(), Response::Refused(refusal) if refusal.code == Code::NotFound && refusal.detail == WOULD_CREATE)
}
