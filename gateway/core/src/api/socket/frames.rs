//! The frames of a socket: it has a framer for each family that it watches, and asks it for the next frame once the last is sent.
//! A frame waits for the answers to the commands whose effects it may have.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use berth_shared::auth::Principal;
use berth_shared::key::EntityKey;
use bytes::{BufMut, Bytes, BytesMut};
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};

use super::flights::Flights;
use super::message::{self, Id};
use super::patches::Patches;
use super::wire::Wire;
use crate::api::answer::{self, put_number};
use crate::api::watch;
use crate::nodes::Nodes;
use crate::operations::problem::Problem;
use crate::operations::query::{Change, Content, Frame, Framed, Framer, LiveQueries, Report};

/// Once a frame has this size, its other watches leave. Many watches may have the same large state.
const FRAME_BYTES_MAX: usize = 8 * 1024 * 1024;

pub(super) struct Frames<N> {
    /// True if the client has asked for frames.
    pub(super) is_used: bool,
    /// By their roots. Invariant: each has exactly one entry in `reads` or in `ready`.
    families: BTreeMap<EntityKey, Family<N>>,
    /// The family and the number of each watch. A watch that begins again gets another number.
    watches: BTreeMap<Id, (EntityKey, u64)>,
    numbered: u64,
    reads: FuturesUnordered<BoxFuture<'static, (EntityKey, Frame)>>,
    /// Each with the latest flight whose effect it may have.
    ready: Vec<(EntityKey, Frame, u64)>,
}

struct Family<N> {
    framer: Arc<Framer<N>>,
    /// By their numbers.
    watches: BTreeMap<u64, Id>,
    /// The accepted commands that no frame has listed yet, each with its ticket.
    settling: Vec<(Id, u64)>,
}

impl<N: Nodes> Frames<N> {
    pub(super) fn new() -> Self {
        let (families, watches) = (BTreeMap::new(), BTreeMap::new());
        Self { is_used: false, families, watches, numbered: 0, reads: FuturesUnordered::new(), ready: Vec::new() }
    }

    /// Adds a watch to the frames of the family with this root, unless a limit is reached.
    pub(super) fn add(
        &mut self,
        id: Id,
        (root, framed, time): (EntityKey, Framed, Duration),
        principal: &Principal,
        live_queries: &Arc<LiveQueries<N>>,
    ) -> Option<()> {
        let known = self.families.get(&root).map(|family| family.framer.clone());
        let framer = known.or_else(|| Framer::new(live_queries, &root))?;
        self.numbered += 1;
        framer.add(self.numbered, framed, principal, time)?;
        let family = self.families.entry(root.clone()).or_insert_with(|| {
            self.reads.push(read(root.clone(), &framer));
            Family { framer, watches: BTreeMap::new(), settling: Vec::new() }
        });
        family.watches.insert(self.numbered, id);
        self.watches.insert(id, (root, self.numbered));
        Some(())
    }

    pub(super) fn remove(&mut self, id: Id) {
        let Some((root, number)) = self.watches.remove(&id) else { return };
        if let Some(family) = self.families.get_mut(&root) {
            family.watches.remove(&number);
            family.framer.remove(number);
        }
    }

    /// Has a frame list an accepted command of this family, and returns whether one will.
    pub(super) fn settle(&mut self, root: &EntityKey, command: Id) -> bool {
        let Some(family) = self.families.get_mut(root) else { return false };
        family.settling.push((command, family.framer.refresh()));
        true
    }

    /// Takes or sends one frame. Yields the watches that have left, and need a stream of their own. A watch that is stale
    /// comes with the cause, and before the frame that lacks it is sent.
    pub(super) fn poll(
        &mut self,
        context: &mut Context<'_>,
        flights: &Flights,
        patches: &mut Patches,
        wire: &mut Wire,
    ) -> Poll<Vec<(Id, Option<Problem>)>> {
        let leaving: Vec<_> = if let Poll::Ready(Some((root, mut frame))) = self.reads.poll_next_unpin(context) {
            let watches = self.families.get(&root).map(|family| &family.watches);
            let leaving = frame
                .leaving
                .drain(..)
                .filter_map(|(number, why)| Some((*watches?.get(&number)?, why.into_cause())))
                .collect();
            self.ready.push((root, frame, flights.latest()));
            leaving
        } else {
            let free = self.ready.iter().position(|(root, _, latest)| !flights.hold_frame(*latest, root));
            let Some(place) = free.filter(|_| wire.has_room()) else { return Poll::Pending };
            let (root, frame, _) = self.ready.remove(place);
            self.send(root, &frame, patches, wire).into_iter().map(|id| (id, None)).collect()
        };
        leaving.iter().for_each(|(id, _)| self.remove(*id));
        Poll::Ready(leaving)
    }

    /// Sends a frame unless it says nothing, and asks for the next. Returns the watches for which it had no room.
    fn send(&mut self, root: EntityKey, frame: &Frame, patches: &mut Patches, wire: &mut Wire) -> Vec<Id> {
        let Some(family) = self.families.get_mut(&root) else { return Vec::new() };
        let (mut out, mut count, mut leaving) = (BytesMut::from("{\"frame\":["), 0, Vec::new());
        for (number, change) in &frame.contents {
            let Some(&id) = family.watches.get(number) else { continue };
            if out.len() >= FRAME_BYTES_MAX {
                leaving.push(id);
                continue;
            }
            out.put_slice(if count == 0 { b"" } else { b"," });
            out.put_slice(&update(id, change, patches));
            count += 1;
        }
        for (place, (id, _)) in family.settling.extract_if(.., |(_, ticket)| *ticket <= frame.ticket).enumerate() {
            put_number(&mut out, if place == 0 { "],\"settled\":[" } else { "," }, id);
            count += 1;
        }
        if count > 0 {
            out.put_u8(b']');
            wire.send(message::end(out));
        }
        if family.watches.is_empty() && family.settling.is_empty() {
            self.families.remove(&root);
        } else {
            self.reads.push(read(root, &family.framer));
        }
        leaving
    }
}

fn read<N: Nodes>(root: EntityKey, framer: &Arc<Framer<N>>) -> BoxFuture<'static, (EntityKey, Frame)> {
    framer.clone().next().map(|frame| (root, frame)).boxed()
}

/// `{"id","update"}`. A content is no problem, and so needs no trace id.
fn update(id: Id, change: &Change, patches: &mut Patches) -> Bytes {
    let result = match change.content() {
        Content::Entity(key, snapshot) => {
            let patch = patches.covers_states.then(|| change.patch()).flatten();
            return message::with_member(id, "update", &watch::message(key, snapshot.clone(), patch, 0));
        }
        Content::Page(kind, page) => answer::found(kind, page),
        Content::Totals(totals) => answer::totals(totals),
    };
    let update = watch::query_message(&id.to_string(), Report::Answer(result), 0);
    patches.shorten(id, message::with_member(id, "update", &update))
}
