//! Takes whole requests through admission control: any request at a saturated gateway, commands, searches and batches.

use std::sync::Arc;
use std::time::Duration;

use berth_shared::auth::Principal;
use berth_shared::entity_permits::EntityPermit;
use berth_shared::key::EntityKey;
use berth_shared::net::http_port;
use berth_shared::problem::Code;
use berth_shared::seam::{BootInstant, Seams};
use futures_util::TryFutureExt;
use futures_util::future::BoxFuture;
use http::Method;
use http::request::Parts;
use tokio::sync::SemaphorePermit;

use super::problem::Problem;
use crate::admission::{
    Access, Admission, Arrival, Class, Excess, LimitReached, Outcome, Permit, Refused, Slot, Sort, Turn, printable,
};
use crate::forward::Forward;
use crate::nodes::{MIXED_CLUSTERS, Nodes};

/// What a listing, a query, totals or a page of the feed hold while they run. Dropping it tells the gate how long that took.
pub(super) struct Search<'a, N: Nodes> {
    forward: &'a Forward<N>,
    slot: Slot,
    began: BootInstant,
    /// If it takes longer than this, it has timed out.
    time: Duration,
    _pages: Option<SemaphorePermit<'a>>,
    _permits: Option<(Permit, Option<EntityPermit>)>,
}

/// Admits requests, and turns the refusals of admission control into problems.
#[derive(Debug)]
pub(crate) struct Entrance<N> {
    forward: Arc<Forward<N>>,
    pub(crate) admission: Arc<Admission>,
    seams: Seams,
}

impl<N: Nodes> Entrance<N> {
    pub(super) fn new(forward: &Arc<Forward<N>>) -> Self {
        Self { forward: forward.clone(), admission: forward.admission.clone(), seams: forward.seams.clone() }
    }

    /// Admits a request to the gateway. Call it before the body is read, so that bodies in memory are bounded too.
    pub(crate) fn admit(&self) -> Result<Permit, Problem> {
        if self.forward.nodes().has_mixed_clusters() {
            return Err(Problem::new(Code::Unavailable, MIXED_CLUSTERS));
        }
        self.admission.enter().map_err(|limit| self.refuse(limit))
    }

    /// Admits a request to its entity, after [`Self::admit`]. Call it after the body is read, so that slow senders do not keep
    /// others from the entity.
    pub(crate) fn admit_entity(&self, key: &EntityKey, access: Access) -> Result<EntityPermit, Problem> {
        self.admission.enter_entity(key, access).map_err(|limit| {
            if access == Access::Command {
                self.note_overload(key);
            }
            self.refuse(limit)
        })
    }

    /// Counts a command of a child that is refused for overload, so that operators learn its family.
    pub(super) fn note_overload(&self, key: &EntityKey) {
        if key.has_parent() {
            self.forward.metrics.refused_families.note(key, self.seams.clock.now());
        }
    }

    /// Admits a read to both. It has no body.
    pub(crate) fn admit_read(&self, key: &EntityKey) -> Result<(Permit, EntityPermit), Problem> {
        Ok((self.admit()?, self.admit_entity(key, Access::Read)?))
    }

    /// True if a new request must [wait for processor time](Self::wait_for_processor) before anything else is done for it.
    pub(crate) fn is_saturated(&self, now: BootInstant) -> bool {
        self.admission.run_queue.applies(&self.seams, now)
    }

    /// Refuses a request that the run queue would refuse at once. A protocol calls this first to spare the work up to there.
    pub(crate) fn check_processor(&self, method: &str, path: &str) -> Result<(), Problem> {
        if !self.admission.run_queue.is_active() {
            return Ok(());
        }

        let (route, now) = (route_of(path), self.seams.clock.now());
        if !self.admission.run_queue.refuses(self.admission.tenant((method, route)), now) {
            return Ok(());
        }

        self.note_lack_of_processor(route, now);
        Err(self.refuse(LimitReached::Processor))
    }

    /// Counts a refusal for overload. Returns the time for which a saturated gateway reads no more from its connection.
    pub(crate) fn charge_refusal(&self) -> Duration {
        self.admission.run_queue.charge_refusal(self.seams.clock.now())
    }

    /// Refuses a request whose turn does not come within `patience`. The future is boxed, because few requests need it.
    pub(crate) fn wait_for_processor<'a>(
        &'a self,
        parts: &'a Parts,
        patience: Duration,
        excess: Excess,
    ) -> BoxFuture<'a, Result<Turn, Problem>> {
        let turn = self.wait_for_turn(&parts.method, parts.uri.path(), patience, excess);
        Box::pin(turn.inspect_err(|_| http_port::let_connection_rest(&parts.extensions, self.charge_refusal())))
    }

    /// Like [`Self::wait_for_processor`], for work that is no HTTP request.
    pub(crate) fn wait_for_turn<'a>(
        &'a self,
        method: &'a Method,
        path: &'a str,
        patience: Duration,
        excess: Excess,
    ) -> BoxFuture<'a, Result<Turn, Problem>> {
        Box::pin(async move {
            let (route, began) = (route_of(path), self.seams.clock.now());
            let tenant = self.admission.tenant((method.as_str(), route));
            let turn = self.admission.run_queue.take_turn(&self.seams, tenant, patience, excess).await;

            let now = self.seams.clock.now();
            if turn.is_none() || now.since(began) > self.admission.latency_target() {
                self.note_lack_of_processor(route, now);
            }
            turn.ok_or_else(|| self.refuse(LimitReached::Processor))
        })
    }

    /// Brings a command to the gate of its family before its chain has got to it. The gate has admitted the chain's first command.
    pub(super) fn join_family_early(&self, key: &EntityKey, cost: Option<Duration>) -> Option<Slot> {
        let arrival = Arrival { tenant: key.hash64(), now: self.seams.clock.now(), is_admitted: true };
        self.admission.join_family_at_cost(arrival, cost, self.seams.round_trip.get()).ok()
    }

    /// Waits for a command's turn in its family, whose gate it may have `joined` already. Also returns the time that is left.
    pub(super) async fn admit_command(
        &self,
        key: &EntityKey,
        joined: Option<Slot>,
        now: BootInstant,
        time: Duration,
    ) -> Result<(Slot, Duration), Problem> {
        let refuse = |refused| {
            self.forward.report(refused, Class::new(Sort::Commands, ""), Some(key));
            self.note_overload(key);
            self.refuse(LimitReached::Entity).or_own_overload(&self.admission)
        };

        let arrival = Arrival { tenant: key.hash64(), now, is_admitted: false };
        let join = || self.admission.join_family(arrival, self.seams.round_trip.get());
        let mut slot = joined.map_or_else(join, Ok).map_err(refuse)?;
        let time = slot.wait(&self.seams, time).await.map_err(refuse)?;
        Ok((slot, time))
    }

    /// Waits for the turn of a search, which may be within one `family`. Also returns the time that is left.
    pub(super) async fn admit_search(
        &self,
        class: Class<'_>,
        family: Option<&EntityKey>,
        caller: &Principal,
        time: Duration,
    ) -> Result<(Search<'_, N>, Duration), Problem> {
        let refuse = |refused| self.refuse_excess(refused, class, family);
        let deadline = self.seams.clock.now() + time;
        let of_family = family.map(|key| self.admit_entity(key, Access::Read)).transpose()?;

        let (class, arrival) = self.arrive(class, family, caller);
        let mut slot = self.admission.join_search(class, arrival).map_err(refuse)?;
        let time = slot.wait(&self.seams, time).await.map_err(refuse)?;

        let pages = self.seams.spawner.timeout(time / 2, self.reserve_pages(family)).await;
        let pages = pages.ok_or_else(|| self.refuse(LimitReached::Gateway))?;

        // Only now, so that waiting searches take no room from commands.
        let permits = Some((self.admit()?, of_family));
        let began = self.seams.clock.now();
        let time = deadline.since(began);
        Ok((Search { forward: &self.forward, slot, began, time, _pages: pages, _permits: permits }, time))
    }

    /// Waits for the turn of a live query's run, however long that takes. Each live query has at most one that waits.
    pub(super) async fn admit_live_run(
        &self,
        class: Class<'_>,
        family: Option<&EntityKey>,
        caller: &Principal,
    ) -> Option<Search<'_, N>> {
        let (class, arrival) = self.arrive(Class { sort: Sort::LiveQueries, ..class }, family, caller);
        let mut slot = self.admission.join_search(class, Arrival { is_admitted: true, ..arrival }).ok()?;
        slot.turn().await;

        let pages = self.reserve_pages(family).await;
        Some(Search {
            forward: &self.forward,
            slot,
            began: self.seams.clock.now(),
            time: Duration::MAX,
            _pages: pages,
            _permits: None,
        })
    }

    /// Refuses a batch that [`Self::admit_batch`] would refuse at once. That spares the work of parsing it.
    pub(crate) fn check_batch(
        &self,
        class: Class<'_>,
        family: Option<&EntityKey>,
        caller: &Principal,
        items: usize,
    ) -> Result<(), Problem> {
        let (at_shard, arrival) = self.arrive(class, family, caller);
        let checked = self.admission.check_batch(at_shard, arrival, items);
        checked.map_err(|refused| self.refuse_excess(refused, class, family))
    }

    /// Waits for the turn of a batch that can run this many `items` at once.
    pub(crate) async fn admit_batch(
        &self,
        class: Class<'_>,
        family: Option<&EntityKey>,
        caller: &Principal,
        items: usize,
        deadline: BootInstant,
    ) -> Result<Slot, Problem> {
        let refuse = |refused| self.refuse_excess(refused, class, family);
        let (class, arrival) = self.arrive(class, family, caller);
        let mut slot = self.admission.join_batch(class, arrival, items).map_err(refuse)?;
        slot.wait(&self.seams, deadline.since(arrival.now)).await.map_err(refuse)?;
        Ok(slot)
    }

    /// Admits a page of replicas to the gateway, before its body is read.
    pub(crate) fn admit_replicas(&self, class: Class<'_>) -> Result<SemaphorePermit<'_>, Problem> {
        let refuse = || self.refuse_excess(self.admission.count_refusal(class, self.seams.clock.now()), class, None);
        self.forward.enter_replication().ok_or_else(refuse)
    }

    pub(crate) fn refuse(&self, limit: LimitReached) -> Problem {
        self.forward.metrics.count_limit_reached(limit);
        Problem::limit_reached(limit)
    }

    /// The requests of one family go to the gate of its shard, where families take turns. At other gates, callers do.
    fn arrive<'a>(&self, class: Class<'a>, family: Option<&EntityKey>, caller: &Principal) -> (Class<'a>, Arrival) {
        let shard = family.and_then(|key| Some(self.forward.nodes().table().part_of(key)?.shard()));
        let tenant = family.map_or_else(|| self.admission.tenant(&*caller.name), EntityKey::hash64);
        (Class { shard, ..class }, Arrival { tenant, now: self.seams.clock.now(), is_admitted: false })
    }

    /// A search within one family asks one node, and so buffers nothing while it waits.
    async fn reserve_pages(&self, family: Option<&EntityKey>) -> Option<SemaphorePermit<'_>> {
        if family.is_some() { None } else { self.admission.reserve_pages().await }
    }

    fn note_lack_of_processor(&self, route: &str, now: BootInstant) {
        self.admission.note_own_overload(|| format!("requests to {}", printable(route)), now);
    }

    fn refuse_excess(&self, refused: Refused, class: Class<'_>, family: Option<&EntityKey>) -> Problem {
        self.forward.report(refused, class, family);
        let detail = format!("the cluster gets more {class} than it can finish in time; nothing was applied");
        Problem::new(Code::Overloaded, detail)
    }
}

impl<N: Nodes> Drop for Search<'_, N> {
    fn drop(&mut self) {
        let outcome = self.forward.outcome(self.began, Some(0));
        // Attempts end a moment before the deadline.
        let is_in_time = outcome.now.since(self.began) < self.time / 10 * 9;
        self.slot.observe(Outcome { answer_bytes: is_in_time.then_some(0), ..outcome });
    }
}

/// The part of a path by which requests take turns before they are parsed. It ends with the kind, or with the id of a child's root.
fn route_of(path: &str) -> &str {
    let up_to = |segments| path.match_indices('/').nth(segments).map_or(path, |(end, _)| &path[..end]);
    let route = if up_to(3).contains('.') { up_to(4) } else { up_to(3) };
    route.find("%2F").or_else(|| route.find("%2f")).map_or(route, |end| &route[..end])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_route_ends_with_its_kind_or_tenant() {
        assert_eq!(route_of("/v1/entities/cart/a.b/add"), "/v1/entities/cart");
        assert_eq!(route_of("/v1/entities/org.issue/acme/1/add"), "/v1/entities/org.issue/acme");
        assert_eq!(route_of("/v1/entities/org.issue/acme%2F1/add"), "/v1/entities/org.issue/acme");
        assert_eq!(["", "/mcp", "/berth.v1.Entities/Get"].map(route_of), ["", "/mcp", "/berth.v1.Entities/Get"]);
    }
}
