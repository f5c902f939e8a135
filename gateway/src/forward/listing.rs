//! Merges a listing from the owners of all shards. Each node is asked once for all its shards; shards that have moved meanwhile
//! are requested from their new owner until the deadline.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use berth_shared::ids::{ShardId, Version};
use berth_shared::message::{List, ReadPosition, Request, Response};
use berth_shared::peer;
use berth_shared::problem::Code;
use berth_shared::seam::BootInstant;
use futures_util::future::join_all;

use super::verdict::Attempt;
use super::{ATTEMPT_TIME_MIN, Forward, call_result, pause};
use crate::nodes::{CallError, Nodes};

/// Maximum number of concurrent listings, each of which buffers up to a page of every node. Excess ones are refused rather than
/// queued: while queued they would hold permits for requests in flight, which listings must not use up.
pub(super) const LISTINGS_MAX: usize = 32;
/// Silence after which a node is given up if some of the requested shards have another owner.
const SILENCE_MAX: Duration = Duration::from_millis(200);
/// Interval between checks for that.
const LOOK_INTERVAL: Duration = Duration::from_millis(50);

/// Parameters of a listing.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Listing<'a> {
    pub(crate) kind: &'a str,
    pub(crate) prefix: &'a str,
    /// Ids start after this one; empty to start with the first.
    pub(crate) after: &'a str,
    pub(crate) limit: usize,
    pub(crate) traceparent: &'a str,
}

/// One page of a listing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Page {
    /// Ascending by id.
    pub(crate) entities: Vec<(String, Version)>,
    /// End of the page, if there may be more entities. Up to this id none is missing.
    pub(crate) more_after: Option<String>,
    /// How much of each shard's history the page may include. A shard that was asked several times appears as often.
    pub(crate) seen: Vec<(ShardId, ReadPosition)>,
}

/// Failure of a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    /// A node has refused, and others would too.
    Refused(Code, String),
    GivenUp(Code),
}

/// Result of asking one node.
#[derive(Debug)]
enum NodeResult {
    Listed {
        page: Page,
        not_owned: Vec<ShardId>,
    },
    Refused(Code, String),
    /// No result yet; the shards are asked for again.
    Failed(Attempt),
}

impl<N: Nodes> Forward<N> {
    /// Lists entities within `time`. No entity that exists throughout is skipped.
    pub(crate) async fn list(&self, listing: Listing<'_>, time: Duration) -> Result<Page, Failure> {
        let deadline = self.seams.clock.now() + time;
        let _turn = self.listings.try_acquire().map_err(|_| Failure::GivenUp(Code::Overloaded))?;
        let (mut entities, mut seen) = (Vec::new(), Vec::new());
        let mut after = listing.after.to_owned();
        let (mut idle, replacements) = (0, self.nodes.replacements());
        loop {
            let wanted = Listing { after: &after, limit: listing.limit - entities.len(), ..listing };
            let page = match self.page(wanted, deadline).await {
                // The parts may be of two clusters, with different numbers of shards.
                _ if replacements != self.nodes.replacements() => return Err(Failure::GivenUp(Code::Unavailable)),
                Ok(page) => page,
                // The entities found so far make a shorter page.
                Err(Failure::GivenUp(_)) if after != listing.after => {
                    return Ok(Page { entities, more_after: Some(after), seen });
                }
                Err(failure) => return Err(failure),
            };
            entities.extend(page.entities);
            seen.extend(page.seen);
            let Some(end) = page.more_after else { return Ok(Page { entities, more_after: None, seen }) };
            if entities.len() >= listing.limit {
                return Ok(Page { entities, more_after: Some(end), seen });
            }
            // Some node has reached its scan limit, typically over deleted entities, and is asked to continue.
            if end > after {
                (after, idle) = (end, 0);
            } else {
                self.rest(&mut idle, deadline).await;
            }
        }
    }

    /// Asks every owner once, and then the new owners of shards that have moved.
    async fn page(&self, listing: Listing<'_>, deadline: BootInstant) -> Result<Page, Failure> {
        let mut open: Option<BTreeSet<ShardId>> = None;
        let mut pages = Vec::new();
        let mut pauses = 0;
        // True if the last round was refused for overload.
        let mut is_crowded = false;
        while deadline.since(self.seams.clock.now()) >= ATTEMPT_TIME_MIN {
            let table = self.nodes.table();
            if open.is_none() {
                open = table.shards().map(|shards| (0..shards).map(ShardId).collect());
            }
            let Some(open) = &mut open else {
                self.nodes.report_stale_map();
                self.rest(&mut pauses, deadline).await;
                continue;
            };
            let mut by_owner: BTreeMap<&str, Vec<ShardId>> = BTreeMap::new();
            for owner in table.owners().filter(|owner| open.contains(&owner.shard)) {
                by_owner.entry(&owner.address).or_default().push(owner.shard);
            }
            let asked = by_owner.into_iter().map(|(address, shards)| self.ask(listing, address, shards, deadline));
            let mut is_elsewhere = false;
            is_crowded = false;
            for (shards, asked) in join_all(asked).await {
                match asked {
                    NodeResult::Refused(code, detail) => return Err(Failure::Refused(code, detail)),
                    NodeResult::Failed(Attempt::NodeBusy | Attempt::Refused { code: Code::Overloaded, .. }) => {
                        is_crowded = true;
                    }
                    NodeResult::Failed(_) => {}
                    NodeResult::Listed { page, not_owned } => {
                        is_elsewhere |= !not_owned.is_empty();
                        let not_owned: BTreeSet<_> = not_owned.into_iter().collect();
                        shards.iter().filter(|shard| !not_owned.contains(shard)).for_each(|shard| {
                            open.remove(shard);
                        });
                        pages.push(page);
                    }
                }
            }
            if open.is_empty() {
                return Ok(together(pages, listing.limit));
            }
            // New owners that nodes have named are asked without a pause, but only once. If shards move faster, it backs off.
            if !(is_elsewhere && pauses == 0 && self.knows_owners(open, &table)) {
                self.nodes.report_stale_map();
                self.rest(&mut pauses, deadline).await;
            } else {
                pauses += 1;
            }
        }
        Err(Failure::GivenUp(if is_crowded { Code::Overloaded } else { Code::Unavailable }))
    }

    /// Returns whether each of these shards has a known owner that differs from `before`.
    fn knows_owners(&self, shards: &BTreeSet<ShardId>, before: &crate::router::Table) -> bool {
        let now = self.nodes.table();
        shards.iter().all(|shard| now.owner(*shard).is_some_and(|owner| Some(owner) != before.owner(*shard)))
    }

    async fn rest(&self, pauses: &mut u32, deadline: BootInstant) {
        let pause = pause(*pauses, self.seams.random.next_u64());
        *pauses += 1;
        self.seams.spawner.sleep(pause.min(deadline.since(self.seams.clock.now()))).await;
    }

    async fn ask(
        &self,
        listing: Listing<'_>,
        address: &str,
        shards: Vec<ShardId>,
        deadline: BootInstant,
    ) -> (Vec<ShardId>, NodeResult) {
        let Listing { kind, prefix, after, limit, traceparent } = listing;
        let list = List { shards: shards.clone(), kind, prefix, after, limit: limit as u32, traceparent };
        let Ok(payload) = peer::encode(&Request::List(list)) else {
            return (shards, NodeResult::Failed(Attempt::NotExecuted));
        };
        let until = deadline.min(self.seams.clock.now() + self.attempt_timeout);
        let answer = self.nodes.call(address, payload, until, self.leaves(address, &shards)).await;
        let asked = match answer {
            Ok(frame) => self.interpret(peer::decode(&frame).ok(), after),
            Err(CallError::Busy) => NodeResult::Failed(Attempt::NodeBusy),
            Err(CallError::NotExecuted) => NodeResult::Failed(Attempt::NotExecuted),
            Err(CallError::MaybeExecuted) => NodeResult::Failed(Attempt::MaybeExecuted),
        };
        self.metrics.count_call(call_result(match &asked {
            NodeResult::Listed { .. } => Attempt::Answered,
            NodeResult::Refused(code, _) => Attempt::Refused { code: *code, decided: false },
            NodeResult::Failed(attempt) => *attempt,
        }));
        (shards, asked)
    }

    /// Interprets a response, and learns the owners that it names.
    fn interpret(&self, response: Option<Response<'_>>, after: &str) -> NodeResult {
        match response {
            Some(Response::Listed(listed)) => {
                listed.owners.into_iter().for_each(|owner| self.nodes.learn(owner));
                let follows = |pair: &[(String, Version)]| pair[0].0 < pair[1].0;
                let entities: Vec<_> =
                    listed.entities.iter().map(|entity| (entity.id.to_owned(), entity.version)).collect();
                let is_sound = entities.first().is_none_or(|(id, _)| id.as_str() > after)
                    && entities.windows(2).all(follows)
                    && listed.more_after.is_none_or(|end| end >= after);
                if !is_sound {
                    return NodeResult::Failed(Attempt::MaybeExecuted);
                }
                let page = Page { entities, more_after: listed.more_after.map(str::to_owned), seen: listed.seen };
                NodeResult::Listed { page, not_owned: listed.not_owned }
            }
            Some(Response::Refused(refusal)) => match refusal.code {
                code @ (Code::UnknownKind | Code::InvalidRequest | Code::Internal) => {
                    NodeResult::Refused(code, refusal.detail.to_owned())
                }
                code => NodeResult::Failed(Attempt::Refused { code, decided: false }),
            },
            _ => NodeResult::Failed(Attempt::MaybeExecuted),
        }
    }

    /// Completes when the node at `address` has been silent for a while and no longer owns all of these shards.
    async fn leaves(&self, address: &str, shards: &[ShardId]) {
        self.seams.spawner.sleep(SILENCE_MAX).await;
        loop {
            let table = self.nodes.table();
            if shards.iter().any(|shard| table.owner(*shard).is_none_or(|owner| owner.address != address)) {
                return;
            }
            self.seams.spawner.sleep(LOOK_INTERVAL).await;
        }
    }
}

/// Merges pages up to the id that all of them cover, and to `limit` entities.
fn together(pages: Vec<Page>, limit: usize) -> Page {
    let mut more_after = pages.iter().filter_map(|page| page.more_after.clone()).min();
    let seen = pages.iter().flat_map(|page| &page.seen).copied().collect();
    let mut entities: Vec<_> = pages.into_iter().flat_map(|page| page.entities).collect();
    if let Some(end) = &more_after {
        entities.retain(|(id, _)| id <= end);
    }
    entities.sort_unstable();
    if entities.len() > limit {
        entities.truncate(limit);
        more_after = entities.last().map(|(id, _)| id.clone());
    }
    Page { entities, more_after, seen }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn page(ids: &[&str], more_after: Option<&str>) -> Page {
        let entities = ids.iter().map(|id| ((*id).to_owned(), 1)).collect();
        Page { entities, more_after: more_after.map(str::to_owned), seen: Vec::new() }
    }

    #[test]
    fn pages_are_merged_as_far_as_each_of_them_goes() {
        let whole = || page(&["a", "d", "e"], None);
        assert_eq!(together(vec![whole(), page(&["b", "c"], None)], 9), page(&["a", "b", "c", "d", "e"], None));
        assert_eq!(together(vec![whole(), page(&["b"], Some("b"))], 9), page(&["a", "b"], Some("b")));
        assert_eq!(together(vec![whole(), page(&[], Some("dd"))], 9), page(&["a", "d"], Some("dd")));
        assert_eq!(together(vec![whole(), page(&["b"], Some("c"))], 2), page(&["a", "b"], Some("c")));
        assert_eq!(together(vec![whole()], 3), whole());
        assert_eq!(together(vec![whole()], 2), page(&["a", "d"], Some("d")));
        assert_eq!(together(vec![], 2), page(&[], None));
    }

    proptest! {
        /// Nodes return as many of their ids as they like, and the next request continues where the page has ended.
        #[test]
        fn paging_over_nodes_finds_every_id_once_and_in_order(
            nodes in prop::collection::vec(prop::collection::btree_set("[a-c]{1,3}", 0..20), 1..5),
            given in prop::collection::vec(1_usize..6, 1..40),
            limit in 1_usize..8,
        ) {
            let all: BTreeSet<String> = nodes.iter().flatten().cloned().collect();
            // Each id is on one node.
            let mut seen = BTreeSet::new();
            let nodes: Vec<Vec<String>> = nodes
                .into_iter()
                .map(|ids| ids.into_iter().filter(|id| seen.insert(id.clone())).collect())
                .collect();
            let mut given = given.iter().cycle();
            let (mut found, mut after) = (Vec::new(), Some(String::new()));
            while let Some(from) = after {
                let pages = nodes.iter().map(|ids| {
                    let mut left: Vec<_> = ids.iter().filter(|id| **id > from).map(|id| (id.clone(), 1)).collect();
                    let count = limit.min(*given.next().unwrap());
                    let is_cut = left.len() > count;
                    left.truncate(count);
                    let more_after = left.last().filter(|_| is_cut).map(|(id, _)| id.clone());
                    Page { entities: left, more_after, seen: Vec::new() }
                });
                let page = together(pages.collect(), limit);
                prop_assert!(page.entities.len() <= limit);
                prop_assert!(page.more_after.as_ref().is_none_or(|end| *end > from));
                found.extend(page.entities.into_iter().map(|(id, _)| id));
                after = page.more_after;
            }
            prop_assert_eq!(found, all.into_iter().collect::<Vec<_>>());
        }
    }
}
