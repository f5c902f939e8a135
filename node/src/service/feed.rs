//! Answers gateways that read the change feed in many shards, and names the owners of the shards that this node does not own.

use std::sync::Arc;
use std::time::Duration;

use berth_shared::part;
use berth_shared::problem::Code;
use berth_shared::protocol::feed::{self, Answer, Body, Hashes, Horizons, Range, Read, Selection};
use berth_shared::protocol::message::Response;
use berth_shared::protocol::peer::Reply;
use berth_shared::seam::BootInstant;

use super::owners::Owners;
use super::{OTHER_SHARDS, Service, TOO_MANY_POLLS, refuse, refuse_store, send};
use crate::entity::script::shown_slice;
use crate::record::metadata::{self, Fields};
use crate::shard::derived::Definitions;
use crate::shard::reads::feed::{Entry, FeedFilter, RangeScan, Request, Status};
use crate::shard::reads::reader::Reader;

impl Service {
    pub(super) fn feed(&self, read: Read<'_>, upcasts: bool, deadline: BootInstant, reply: Reply) {
        let Read { cluster, selection, view, mut horizons, ranges, limit, bytes_max, wait_millis, .. } = read;
        if !ranges.iter().all(|range| latest_part(&self.owners, range).is_some()) {
            return refuse(reply, Code::InvalidRequest, OTHER_SHARDS);
        }
        let readers: Vec<_> =
            ranges.iter().map(|range| self.requested(range.shard).map(|hosted| hosted.reader.clone())).collect();
        // Without any replica, the gateway is sent to the owners.
        if readers.iter().any(Option::is_some)
            && let Err((code, detail)) = self.check_selection(&selection, &self.program.newest().definitions)
        {
            return refuse(reply, code, &detail);
        }
        if view == feed::View::States {
            note_forms(&mut horizons, readers.iter().flatten(), &selection);
        }
        let wait = Duration::from_millis(wait_millis.min(feed::WAIT_MILLIS_MAX).into());
        let Ok(place) = self.poll_permit(wait) else { return refuse(reply, Code::Overloaded, TOO_MANY_POLLS) };
        self.metrics.reads.increment();
        let limit = limit.clamp(1, feed::LIMIT_MAX) as usize;
        let bytes_max = bytes_max.clamp(1, feed::PAGE_BYTES_MAX) as usize;
        let parts =
            readers.into_iter().zip(&ranges).map(|(reader, range)| RangeScan::new(reader, range.hashes, range.after));
        let wanted = FeedFilter { cluster, selection, view, limit, bytes_max };
        let mut request = Request::new(wanted, parts.collect(), horizons, self.seams.clone());
        let (owners, given_up) = (self.owners.clone(), reply.given_up());
        self.spawn_until(deadline, async move {
            let _place = place;
            match given_up.run_until_cancelled(Box::pin(request.read(wait))).await {
                Some(Ok(())) => {
                    if upcasts {
                        super::upcast::feed(&mut request.parts);
                    }
                    answer(&owners, &ranges, request, reply);
                }
                Some(Err(error)) => refuse_store(&error, reply),
                None => {}
            }
        });
    }

    /// Checks that this node has a feed for everything that the reader has asked for.
    fn check_selection(&self, selection: &Selection, definitions: &Definitions) -> Result<(), (Code, String)> {
        if selection.other_kinds.is_some() {
            // The kinds of such a selection come from the caller's roles, and need not exist.
            let detail = match definitions.feed_kinds().next() {
                _ if definitions.has_whole_feed() => return Ok(()),
                None => "the feed is not switched on; set feed.kinds = [\"*\"] in the configuration of all nodes",
                Some(_) => {
                    "the feed is switched on only for some kinds; name them with kind, or set feed.kinds = [\"*\"] in the \
                     configuration of all nodes"
                }
            };
            return Err((Code::NoFeed, detail.to_owned()));
        }
        for kind in selection.kinds.keys() {
            if self.registry().get(kind).is_none() {
                return Err(self.unknown_kind(format!("there is no kind {kind}")));
            }
            if !definitions.is_in_feed(kind) {
                let detail = match definitions.has_whole_feed() {
                    true => format!("the kind {kind} is never in the feed; read its entities instead"),
                    false => format!(
                        "the feed is not switched on for the kind {kind}; add it to feed.kinds in the configuration of all nodes"
                    ),
                };
                return Err((Code::NoFeed, detail));
            }
        }
        Ok(())
    }
}

/// The last part of the range's shard that has all its hashes; `None` if the shard never had them all.
fn latest_part(owners: &Owners, range: &Range) -> Option<part::Part> {
    let first = part::Part::first_of(owners.shards(), range.shard);
    let parts = std::iter::successors(first, |part| part.halves().map(|[lower, _]| lower));
    parts.take_while(|part| Hashes::of(*part).covers(range.hashes)).last()
}

/// The texts that the answer for one part borrows.
struct Texts<'a> {
    /// By entry.
    causes: Vec<Fields<'a>>,
    progress: String,
}

/// Lets a reader of states notice a release that has changed them without an event. Each shard follows a deployment by itself.
fn note_forms<'a>(horizons: &mut Horizons, readers: impl Iterator<Item = &'a Reader>, selection: &Selection) {
    let mut registries: Vec<_> = readers.map(|reader| reader.shard.registry()).collect();
    registries.dedup_by(|one, other| Arc::ptr_eq(one, other));
    for registry in registries {
        let selected = registry.iter().filter(|kind| !selection.prefixes(kind.name()).is_empty());
        feed::note_forms(horizons, selected.fold(0, |sum, kind| sum.wrapping_add(kind.state_form())));
    }
}

fn answer(owners: &Owners, ranges: &[Range], request: Request, reply: Reply) {
    let Request { parts, horizons, .. } = request;
    let texts: Vec<_> = parts.iter().map(Texts::of).collect();
    let lost = parts.iter().zip(ranges).filter(|(part, _)| part.status == Status::NotOwner);
    let answer = Answer {
        parts: parts.iter().zip(&texts).map(|(part, texts)| convert(part, texts)).collect(),
        horizons,
        owners: owners.redirect_parts(lost.filter_map(|(_, range)| latest_part(owners, range))),
    };
    send(reply, &Response::Feed(answer));
}

fn convert<'a>(part: &'a RangeScan, texts: &'a Texts<'_>) -> feed::RangeAnswer<'a> {
    match (&part.status, part.position) {
        (Status::Behind | Status::CaughtUp, Some(position)) => {
            let entries = part.entries.iter().zip(&texts.causes).map(|(entry, causes)| convert_entry(entry, causes));
            let histories = || part.entries.iter().map(|entry| entry.history);
            let (is_caught_up, restored_micros) = (part.status == Status::CaughtUp, part.restored_micros);
            let follows_break = restored_micros.is_some() || histories().any(|history| history.is_some());
            if follows_break {
                let entries = entries.zip(histories()).collect();
                return feed::RangeAnswer::ReadAfterBreak { entries, position, is_caught_up, restored_micros };
            }
            feed::RangeAnswer::Read { entries: entries.collect(), position, is_caught_up }
        }
        (Status::Unread | Status::Behind | Status::CaughtUp, _) => feed::RangeAnswer::Unread,
        (Status::NotOwner, _) => feed::RangeAnswer::NotOwner,
        (Status::Building { .. }, _) => feed::RangeAnswer::Building(&texts.progress),
        (Status::Unreadable(key), _) => feed::RangeAnswer::Unreadable { kind: key.kind(), id: key.id() },
        (Status::ChangedAfter(time_micros), _) => feed::RangeAnswer::ChangedAfter(*time_micros),
        (Status::UnknownOrigin, _) => feed::RangeAnswer::UnknownOrigin,
        (Status::Forgotten(exemptions), _) => feed::RangeAnswer::Missed(exemptions.clone()),
    }
}

fn convert_entry<'a>(entry: &'a Entry, causes: &'a Fields<'_>) -> feed::Entry<'a> {
    let events = entry.events.iter().map(|event| Body {
        version: event.version,
        event_type: std::str::from_utf8(&event.event_type).unwrap_or_default(),
        data: shown_slice(&event.data),
    });
    feed::Entry {
        kind: entry.key.kind(),
        id: entry.key.id(),
        time_micros: entry.events[0].time_micros,
        principal: &causes.principal,
        causation: &causes.cause,
        traceparent: &causes.traceparent,
        events: events.collect(),
    }
}

impl<'a> Texts<'a> {
    fn of(part: &'a RangeScan) -> Self {
        let progress = match &part.status {
            Status::Building { kind, entities_done } => format!(
                "the owner of some shard is still adding earlier events of the kind {kind} to its feed{}; try again later",
                entities_done.map_or_default(|done| format!(", and has done {done} entities"))
            ),
            _ => String::new(),
        };
        Self {
            causes: part.entries.iter().map(|entry| metadata::decode(&entry.events[0].metadata)).collect(),
            progress,
        }
    }
}
