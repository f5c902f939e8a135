//! A reader's progress in each range of hashes, and the merge of the nodes' answers into a page. Pure.
//!
//! The rule that makes the feed complete is here: a range advances only past events that are on the page.

use std::collections::{BTreeMap, BTreeSet};

use berth_shared::ids::{ShardId, Version};
use berth_shared::key::EntityKey;
use berth_shared::part::Part;
use berth_shared::planted::{self, Bug};
use berth_shared::protocol::feed::{self, Hashes, Horizons, Position, Range, View};
use berth_shared::protocol::feed_cursor::{self, Cursor};
use berth_shared::protocol::message::Event;
use berth_shared::protocol::tags::History;
use bytes::Bytes;

/// Where a reader begins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Start {
    At(Cursor),
    /// Likewise, but the first page is empty, so that the reader gets this cursor itself.
    Rewound(Cursor),
    /// At the present position of each shard, which only its owner knows.
    Now(Hashes),
}

/// The ranges of one reader.
#[derive(Clone, Debug)]
pub(super) struct Progress {
    /// Invariant: ascending and without gaps, and each lies within its shard as it was known at the last layout.
    pub(super) tracks: Vec<Track>,
    pub(super) horizons: Horizons,
}

/// One range, and what its owner last said about it.
#[derive(Clone, Debug)]
pub(super) struct Track {
    pub(super) range: Range,
    pub(super) status: Status,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Status {
    /// No owner has answered yet.
    Unknown,
    Behind,
    CaughtUp,
    Delayed(Delay),
}

/// Reason why a range cannot be read at the moment. Later variants tell a client more.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Delay {
    NoOwner,
    Overloaded,
    /// With the owner's description of its progress.
    Building(String),
    /// The owner's settings have no such feed, as this text explains.
    NoFeed(String),
    Unreadable(EntityKey),
}

/// An owner's answer for one range.
#[derive(Clone, Debug)]
pub(super) enum Outcome {
    Read(Offer),
    Unread,
    Delayed(Delay),
    ChangedAfter(u64),
    UnknownOrigin,
    Missed(Horizons),
}

/// The next events of a range, ascending by time, and the position after all of them.
#[derive(Clone, Debug)]
pub(super) struct Offer {
    pub(super) events: Vec<FeedEvent>,
    pub(super) position: Position,
    pub(super) is_caught_up: bool,
    /// Set if the range has left an earlier history, whose events after this time may be lost.
    pub(super) restored_micros: Option<u64>,
}

/// An event with its entity. The other fields are as in [`Event`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FeedEvent {
    pub(crate) key: EntityKey,
    pub(crate) version: Version,
    /// The history in which it was written, unless that is its shard's first.
    pub(crate) history: Option<History>,
    pub(crate) time_micros: u64,
    pub(crate) event_type: String,
    pub(crate) data: Bytes,
    pub(crate) principal: String,
    pub(crate) causation: String,
    pub(crate) traceparent: String,
}

/// A page that is being filled.
#[derive(Debug)]
pub(super) struct Draft {
    pub(super) events: Vec<FeedEvent>,
    pub(super) events_left: usize,
    pub(super) bytes_left: usize,
    /// The earliest of the offers' times of this name.
    pub(super) restored_micros: Option<u64>,
}

/// A recovery or restore has lost events that the reader has passed, or forgetting has removed some that it needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Break {
    /// Events up to this time have survived in the ranges that have answered. `resume` repeats all later ones, in all ranges.
    After {
        time_micros: u64,
        resume: Option<Cursor>,
    },
    UnknownOrigin,
    /// The reader may have missed deletions in these kinds, which are forgotten. `resume` keeps its place in all ranges.
    Missed {
        kinds: Vec<String>,
        resume: Cursor,
    },
    /// The same for a reader that has no cursor yet, and so cannot resume.
    Forgotten,
}

impl Progress {
    /// Begins as if the cluster had one shard; see [`Self::lay_out`].
    pub(super) fn new(start: Start) -> Self {
        let track =
            |hashes, after| Track { range: Range { shard: ShardId(0), hashes, after }, status: Status::Unknown };
        let (tracks, horizons) = match start {
            Start::Now(hashes) => (vec![track(hashes, None)], Horizons::new()),
            Start::At(Cursor { ranges, horizons }) | Start::Rewound(Cursor { ranges, horizons }) => {
                (ranges.into_iter().map(|(hashes, position)| track(hashes, Some(position))).collect(), horizons)
            }
        };
        Self { tracks, horizons }
    }

    /// Cuts the ranges at the borders of `parts`, which are ascending by hash and cover all hashes, and forgets what owners have
    /// said. Both halves of a split continue their parent's time, so the pieces of a range keep its position.
    pub(super) fn lay_out(&mut self, parts: &[Part]) {
        let shards: Vec<_> = parts.iter().map(|part| (part.shard(), Hashes::of(*part))).collect();
        let pieces = |Track { range, .. }: Track| {
            let first = shards.partition_point(|(_, hashes)| hashes.last < range.hashes.first);
            shards[first..].iter().map_while(move |&(shard, hashes)| {
                let hashes = range.hashes.intersection(hashes)?;
                Some(Track { range: Range { shard, hashes, ..range }, status: Status::Unknown })
            })
        };
        self.tracks = std::mem::take(&mut self.tracks).into_iter().flat_map(pieces).collect();
    }

    /// Joins neighbours that are alike and in the same shard, and returns whether there were any. After a restore into fewer
    /// shards, each shard has many ranges, which would otherwise be read one by one for as long as a stream lasts.
    pub(super) fn join_neighbours(&mut self) -> bool {
        let before = self.tracks.len();
        self.tracks.dedup_by(|next, kept| {
            let is_alike = (next.range.shard, next.range.after, &next.status)
                == (kept.range.shard, kept.range.after, &kept.status);
            if is_alike {
                kept.range.hashes.last = next.range.hashes.last;
            }
            is_alike
        });
        self.tracks.len() < before
    }

    /// True if every range has a position. A reader that begins at the present has no cursor until then.
    pub(super) fn is_placed(&self) -> bool {
        self.tracks.iter().all(|track| track.range.after.is_some())
    }

    pub(super) fn is_caught_up(&self) -> bool {
        self.tracks.iter().all(|track| track.status == Status::CaughtUp)
    }

    /// The most telling reason why some range cannot be read.
    pub(super) fn delay(&self) -> Option<&Delay> {
        self.tracks.iter().filter_map(|track| track.status.delay()).max()
    }

    /// The owners' explanation if none of them has the feed switched on. If only some lack it, a rolling update is under way.
    pub(super) fn switched_off(&self) -> Option<&str> {
        let details = self.tracks.iter().map(|track| match track.status.delay() {
            Some(Delay::NoFeed(detail)) => Some(detail.as_str()),
            _ => None,
        });
        details.reduce(Option::and)?
    }

    /// The cursor, once every range has a position. Neighbours with the same position become one range.
    pub(super) fn cursor(&self) -> Option<Cursor> {
        let mut ranges: Vec<(Hashes, Position)> = Vec::with_capacity(self.tracks.len());
        for Track { range, .. } in &self.tracks {
            match (ranges.last_mut(), range.after?) {
                (Some((hashes, before)), position) if *before == position => hashes.last = range.hashes.last,
                (_, position) => ranges.push((range.hashes, position)),
            }
        }
        let horizons = if planted::is(Bug::CursorForgetsHorizon) { Horizons::new() } else { self.horizons.clone() };
        Some(Cursor { ranges, horizons })
    }

    /// Takes in answers, given by the numbers of their tracks, and moves the oldest of their events to `draft` while it has room.
    /// If one of them reports a break, none is taken in: the reader must hear of it first, however busy other ranges are.
    pub(super) fn merge(
        &mut self,
        outcomes: Vec<(usize, Outcome)>,
        view: View,
        draft: &mut Draft,
    ) -> Result<(), Break> {
        if let Some(found) = self.find_break(&outcomes, view) {
            outcomes.iter().for_each(|(track, _)| self.tracks[*track].status = Status::Unknown);
            return Err(found);
        }
        let mut offers = Vec::with_capacity(outcomes.len());
        for (track, outcome) in outcomes {
            match outcome {
                Outcome::Read(offer) => offers.push((track, offer)),
                Outcome::Delayed(delay) => self.tracks[track].status = Status::Delayed(delay),
                _ => self.tracks[track].status = Status::Behind,
            }
        }
        let counts = draft.make_room(&offers);
        for ((track, mut offer), count) in offers.into_iter().zip(counts) {
            let first_cut = offer.events.get(count).filter(|_| !planted::is(Bug::CursorPassesCutEvents));
            let time_micros = first_cut.map_or(offer.position.time_micros, |event| event.time_micros.saturating_sub(1));
            let track = &mut self.tracks[track];
            track.range.after = Some(offer.position.at(time_micros));
            track.status = if offer.is_caught_up && first_cut.is_none() { Status::CaughtUp } else { Status::Behind };
            offer.events.truncate(count);
            draft.events.append(&mut offer.events);
            draft.restored_micros = draft.restored_micros.into_iter().chain(offer.restored_micros).min();
        }
        Ok(())
    }

    /// The horizons for a request. They also say whether the reader is still at its very start.
    pub(super) fn horizons_to_send(&self) -> Horizons {
        let is_at_start = self.tracks.iter().all(|track| track.range.after.is_some_and(|after| after.time_micros == 0));
        let mut horizons = self.horizons.clone();
        horizons.extend(is_at_start.then(|| (berth_shared::protocol::feed::EXEMPTION.to_owned(), 0)));
        horizons
    }

    fn find_break(&self, outcomes: &[(usize, Outcome)], view: View) -> Option<Break> {
        let mut changed = BTreeMap::new();
        for (track, outcome) in outcomes {
            match outcome {
                Outcome::UnknownOrigin => return Some(Break::UnknownOrigin),
                Outcome::ChangedAfter(time_micros) => _ = changed.insert(*track, *time_micros),
                _ => {}
            }
        }
        let Some(&time_micros) = changed.values().min() else { return self.find_gap(outcomes) };
        let mut resumed = self.clone();
        // The reader cannot tell which range an event came from, so it forgets what is later in all of them.
        for (number, Track { range, .. }) in resumed.tracks.iter_mut().enumerate() {
            let Some(position) = &mut range.after else { continue };
            let survived_micros = changed.get(&number).copied().unwrap_or(u64::MAX);
            let back_to = if planted::is(Bug::ResumeSkipsOtherShards) { survived_micros } else { time_micros };
            *position = feed_cursor::rewound(*position, back_to, &self.horizons, view);
            // An entity whose summary is lost has an older state again, at a time that the reader has passed. What the reader
            // keeps must still be checked against later breaks.
            if position.promised_micros > survived_micros {
                *position = Position { time_micros: 0, promised_micros: time_micros, ..*position };
            }
        }
        Some(Break::After { time_micros, resume: resumed.cursor() })
    }

    /// Joins the reports of forgotten deletions, so that one `resume` passes them all.
    fn find_gap(&self, outcomes: &[(usize, Outcome)]) -> Option<Break> {
        let mut renewed = Vec::new();
        for (_, outcome) in outcomes {
            if let Outcome::Missed(exemptions) = outcome {
                renewed.extend(exemptions);
            }
        }
        if renewed.is_empty() {
            return None;
        }

        let Some(mut resume) = self.cursor() else { return Some(Break::Forgotten) };
        let mut kinds = BTreeSet::new();
        for (name, time_micros) in renewed {
            feed::raise_horizon(&mut resume.horizons, name, *time_micros);
            if name != feed::EXEMPTED_AT {
                kinds.extend(name.strip_prefix(feed::EXEMPTION).map(str::to_owned));
            }
        }
        Some(Break::Missed { kinds: kinds.into_iter().collect(), resume })
    }
}

impl Status {
    pub(super) fn delay(&self) -> Option<&Delay> {
        match self {
            Self::Delayed(delay) => Some(delay),
            _ => None,
        }
    }
}

impl Delay {
    /// True if the delay usually ends within a request's deadline, as in a failover.
    pub(super) fn is_brief(&self) -> bool {
        matches!(self, Self::NoOwner | Self::Overloaded)
    }
}

impl FeedEvent {
    pub(crate) fn event(&self) -> Event<'_> {
        Event {
            version: self.version,
            event_type: &self.event_type,
            time_micros: self.time_micros,
            data: &self.data,
            principal: &self.principal,
            causation: &self.causation,
            traceparent: &self.traceparent,
        }
    }

    /// Approximate size in a page.
    pub(crate) fn bytes(&self) -> usize {
        let texts = [self.key.as_str(), &self.event_type, &self.principal, &self.causation, &self.traceparent];
        feed::event_bytes(texts.iter().map(|text| text.len()).sum::<usize>() + self.data.len())
    }
}

impl Draft {
    pub(super) fn new(limit: usize) -> Self {
        Self {
            events: Vec::new(),
            events_left: limit,
            bytes_left: feed::PAGE_BYTES_MAX as usize,
            restored_micros: None,
        }
    }

    /// True if the page must be delivered, because the ranges have passed something that no later page would tell.
    pub(super) fn has_news(&self) -> bool {
        !self.events.is_empty() || self.restored_micros.is_some()
    }

    pub(super) fn is_full(&self) -> bool {
        self.events_left == 0 || self.bytes_left == 0
    }

    /// The events in the order of their times. An entity's events keep their order, because the sort is stable.
    pub(super) fn into_events(mut self) -> Vec<FeedEvent> {
        self.events.sort_by_key(|event| event.time_micros);
        self.events
    }

    /// Reserves room for the oldest events, and returns their number for each offer. A position cannot lie between events of equal
    /// time, so an offer is never cut there.
    fn make_room(&mut self, offers: &[(usize, Offer)]) -> Vec<usize> {
        let mut order = Vec::new();
        for (number, (_, offer)) in offers.iter().enumerate() {
            order.extend(offer.events.iter().map(|event| ((event.time_micros, number), event.bytes())));
        }
        order.sort_by_key(|(place, _)| *place);
        let (mut counts, mut previous) = (vec![0; offers.len()], None);
        for (place @ (_, number), bytes) in order {
            if self.is_full() && previous != Some(place) {
                break;
            }
            (self.events_left, self.bytes_left) =
                (self.events_left.saturating_sub(1), self.bytes_left.saturating_sub(bytes));
            counts[number] += 1;
            previous = Some(place);
        }
        counts
    }
}

#[cfg(test)]
mod tests {
    use berth_shared::ids::ClusterId;
    use berth_shared::protocol::feed::Origin;
    use berth_shared::protocol::shard_map::ShardMap;
    use proptest::prelude::*;

    use super::*;
    use berth_shared::protocol::feed_cursor::Filter;

    /// The parts of a cluster that was founded with `founded` shards, and has split until `newest` exists.
    fn parts(founded: u16, newest: u16) -> Vec<Part> {
        let mut map = ShardMap::new(founded);
        map.learn_shard(ShardId(newest));
        map.parts()
    }

    /// The commands of a cluster: an entity, the time since the previous command, and a number of events.
    fn history(commands: &[(u8, u64, u64)]) -> Vec<FeedEvent> {
        let (mut events, mut versions, mut time_micros) = (Vec::new(), BTreeMap::new(), 1);
        for (id, step, count) in commands {
            time_micros += step;
            for _ in 0..*count {
                events.push(FeedEvent {
                    key: EntityKey::new("counter", &id.to_string()).unwrap(),
                    version: *versions.entry(id).and_modify(|version| *version += 1).or_insert(1),
                    history: None,
                    time_micros,
                    event_type: String::new(),
                    data: Bytes::new(),
                    principal: String::new(),
                    causation: String::new(),
                    traceparent: String::new(),
                });
            }
        }
        events
    }

    /// Answers like an owner that offers events of `times` different times; with 0 it is unavailable.
    fn owner(history: &[FeedEvent], range: Range, times: usize) -> Outcome {
        let after_micros = range.after.unwrap().time_micros;
        let is_next =
            |event: &&FeedEvent| event.time_micros > after_micros && range.hashes.contains(event.key.hash64());
        let next: Vec<FeedEvent> = history.iter().filter(is_next).cloned().collect();
        let events =
            next.chunk_by(|one, other| one.time_micros == other.time_micros).take(times).collect::<Vec<_>>().concat();
        let is_caught_up = events.len() == next.len();
        let last = if is_caught_up { history.last() } else { events.last() };
        let origin = Some(Origin { cluster: ClusterId(1), incarnation: 0 });
        let position = Position { origin, ..Position::default() }.at(last.map_or(0, |event| event.time_micros));
        if times == 0 {
            Outcome::Delayed(Delay::NoOwner)
        } else {
            Outcome::Read(Offer { events, position, is_caught_up, restored_micros: None })
        }
    }

    proptest! {
        /// Between pages only the cursor's text is kept, the number of shards changes, and the reader may double its partitions.
        #[test]
        fn pages_have_every_event_once_and_in_the_order_of_its_entity(
            commands in prop::collection::vec((0..12_u8, 0..3_u64, 1..4_u64), 0..40),
            pages in prop::collection::vec((1..9_u16, 0..16_u16, 1..8_usize, prop::bool::weighted(0.1)), 1..20),
            offered in prop::collection::vec(0..4_usize, 30),
        ) {
            let (history, filter) = (history(&commands), Filter::new(&BTreeSet::new(), "", View::Events));
            let (mut pages, mut offered) = (pages.iter().cycle(), offered.into_iter().chain([1, 3].into_iter().cycle()));
            let mut readers = vec![(0, 1, Cursor::after(Hashes::ALL, 0).encode(filter))];
            let mut received = Vec::new();
            for _ in 0..2000 {
                let Some((index, count, text)) = readers.pop() else { break };
                let (founded, newest, limit, doubles) = *pages.next().unwrap();
                let cursor = Cursor::decode(&text, filter).unwrap().narrowed(Hashes::part(index, count)).unwrap();
                let (mut progress, mut draft) = (Progress::new(Start::At(cursor)), Draft::new(limit));
                progress.lay_out(&parts(founded, newest));
                progress.join_neighbours();
                let outcomes = progress.tracks.iter().map(|track| owner(&history, track.range, offered.next().unwrap()));
                progress.merge(outcomes.enumerate().collect(), View::Events, &mut draft).unwrap();
                let events = draft.into_events();
                prop_assert!(events.iter().skip(limit).all(|event| event.time_micros == events[limit - 1].time_micros));
                received.extend(events);
                let text = progress.cursor().unwrap().encode(filter);
                match (progress.is_caught_up(), doubles && count < 8) {
                    (true, _) => {}
                    (false, true) => readers.extend([0, 1].map(|half| (2 * index + half, 2 * count, text.clone()))),
                    (false, false) => readers.push((index, count, text)),
                }
            }
            prop_assert!(readers.is_empty(), "they do not catch up");
            let by_entity = |mut events: Vec<FeedEvent>| {
                events.sort_by(|one, other| one.key.cmp(&other.key));
                events
            };
            prop_assert_eq!(by_entity(received), by_entity(history));
        }
    }

    /// The times and promises of `resume` for two ranges at one position, of which the first has lost its events after 5.
    fn resumed(view: View, time_micros: u64, promised_micros: u64, horizon_micros: u64) -> [(u64, u64); 2] {
        let origin = Some(Origin { cluster: ClusterId(1), incarnation: 0 });
        let ranges = [0, 1].map(|half| (Hashes::part(half, 2), Position { origin, time_micros, promised_micros }));
        let horizons = Horizons::from([("cart".to_owned(), horizon_micros)]);
        let progress = Progress::new(Start::At(Cursor { ranges: ranges.into(), horizons }));
        match progress.find_break(&[(0, Outcome::ChangedAfter(5))], view) {
            Some(Break::After { time_micros: 5, resume: Some(Cursor { ranges, .. }) }) => {
                [ranges[0].1, ranges[ranges.len() - 1].1].map(|position| {
                    assert_eq!(position.origin, origin);
                    (position.time_micros, position.promised_micros)
                })
            }
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn resume_takes_all_ranges_back() {
        assert_eq!(resumed(View::Events, 7, 0, 0), [(5, 0), (5, 0)]);
        assert_eq!(resumed(View::Events, 7, 0, 5), [(5, 0), (5, 0)]);
    }

    #[test]
    fn one_resume_passes_the_gaps_of_all_ranges() {
        let horizons = |times: &[(&str, u64)]| -> Horizons {
            times.iter().map(|(name, time)| ((*name).to_owned(), *time)).collect()
        };
        let cursor = Cursor { horizons: horizons(&[("+tab", 2), ("cart", 3)]), ..Cursor::after(Hashes::ALL, 7) };
        let mut progress = Progress::new(Start::At(cursor.clone()));
        progress.lay_out(&parts(3, 0));
        let mut outcomes = vec![
            (0, Outcome::Missed(horizons(&[("+tab", 9), (feed::EXEMPTED_AT, 20)]))),
            (1, Outcome::Missed(horizons(&[("+tab", 8), ("+login", 8)]))),
        ];

        let renewed = horizons(&[("+tab", 9), ("+login", 8), (feed::EXEMPTED_AT, 20), ("cart", 3)]);
        let resume = Cursor { horizons: renewed, ..cursor };
        let filter = Filter::new(&BTreeSet::new(), "", View::Events);
        assert_eq!(Cursor::decode(&resume.encode(filter), filter).as_ref(), Ok(&resume));
        let kinds = vec!["login".to_owned(), "tab".to_owned()];
        assert_eq!(progress.find_break(&outcomes, View::Events), Some(Break::Missed { kinds, resume }));

        // Lost events come first, because going back may open another gap.
        outcomes.push((2, Outcome::ChangedAfter(5)));
        assert!(matches!(progress.find_break(&outcomes, View::Events), Some(Break::After { .. })));
    }

    #[test]
    fn lost_summaries_are_read_from_the_start() {
        assert_eq!(resumed(View::Events, 3, 7, 7), [(0, 5), (3, 7)]);
        assert_eq!(resumed(View::Events, 9, 0, 7), [(0, 5), (5, 7)]);
        assert_eq!(resumed(View::States, 7, 0, 0), [(0, 5), (5, 7)]);
    }

    #[test]
    fn ranges_with_the_same_position_become_one_per_shard() {
        let mut progress = Progress::new(Start::At(Cursor::after(Hashes::ALL, 7)));
        [100, 3].into_iter().for_each(|founded| progress.lay_out(&parts(founded, 0)));
        assert!(progress.join_neighbours());
        let hashes: Vec<_> = progress.tracks.iter().map(|track| track.range.hashes).collect();
        assert_eq!(hashes, [0, 1, 2].map(|shard| Hashes::part(shard, 3)));
    }

    #[test]
    fn the_halves_of_a_range_go_to_their_shards_in_the_order_of_hashes() {
        let mut progress = Progress::new(Start::At(Cursor::after(Hashes::ALL, 7)));
        [0, 6].into_iter().for_each(|newest| progress.lay_out(&parts(2, newest)));
        let laid_out = progress.tracks.iter().map(|track| (track.range.shard.0, track.range.hashes));
        let expected = [(0, 0, 4), (2, 2, 8), (6, 3, 8), (1, 1, 2)];
        assert!(laid_out.eq(expected.map(|(shard, index, count)| (shard, Hashes::part(index, count)))), "{progress:?}");
        assert_eq!(progress.cursor(), Some(Cursor::after(Hashes::ALL, 7)));
    }

    #[test]
    fn a_page_ends_at_its_size_but_never_before_its_first_event() {
        let mut history = history(&[(0, 1, 1); 3]);
        history.iter_mut().for_each(|event| event.data = vec![b'1'; feed::PAGE_BYTES_MAX as usize].into());
        let (mut progress, mut draft) = (Progress::new(Start::At(Cursor::after(Hashes::ALL, 0))), Draft::new(100));
        progress.merge(vec![(0, owner(&history, progress.tracks[0].range, 3))], View::Events, &mut draft).unwrap();
        assert_eq!((draft.events.len(), progress.is_caught_up()), (1, false));
    }
}
