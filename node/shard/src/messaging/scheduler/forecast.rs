//! Finds the *late* receivers, whose backlogs would need more than a minute to drain, and the sources to hold back for
//! them. Pure.

use std::collections::BTreeMap;

use berth_shared::key::EntityKey;
use berth_shared::seam::BootInstant;

use super::sources::Sources;
use crate::state::agenda::drain::{DRAIN_TIME_MAX, Drain, MEASURED_MIN};
use crate::state::agenda::widening::Widening;
use crate::state::agenda::{Feeders, Source};

/// Limit on the sources that are published per kind.
const SOURCES_MAX: usize = 4096;

/// Has only the kinds and receivers with waiting messages.
#[derive(Debug, Default)]
pub(super) struct Forecast {
    kinds: BTreeMap<String, Kind>,
}

#[derive(Debug)]
struct Kind {
    drain: Drain,
    receivers: BTreeMap<EntityKey, Receiver>,
    /// Set while a receiver is late. It is one for all of them, because a producer may use a new receiver for each command.
    widening: Option<Widening>,
}

#[derive(Debug)]
struct Receiver {
    drain: Drain,
    sources: Sources,
}

impl Forecast {
    pub(super) fn add(&mut self, receiver: &EntityKey, source: Source, now: BootInstant) {
        let drain = Drain::new(now);
        let kind = self.kinds.entry(receiver.kind().to_owned());
        let kind = kind.or_insert_with(|| Kind { drain, receivers: BTreeMap::new(), widening: None });
        let own = kind.receivers.entry(receiver.clone());
        own.or_insert_with(|| Receiver { drain, sources: Sources::default() }).sources.add(source);
    }

    /// Notes a message that has left its backlog. One that was never added still shows the pace.
    pub(super) fn finish(&mut self, receiver: &EntityKey, was_added: bool, now: BootInstant) {
        let Some(kind) = self.kinds.get_mut(receiver.kind()) else { return };
        kind.drain.count(1, now);

        let Some(own) = kind.receivers.get_mut(receiver) else { return };
        own.drain.count(1, now);
        if was_added {
            own.sources.finish();
        }
        if own.sources.waiting() == 0 {
            kind.receivers.remove(receiver);
        }
        if kind.receivers.is_empty() {
            self.kinds.remove(receiver.kind());
        }
    }

    /// The sources to hold back. It must be called about once a second, because it also follows the growth of the backlogs.
    pub(super) fn feeders(&mut self, now: BootInstant, is_room_short: bool) -> Feeders {
        let mut feeders = Feeders::default();
        for kind in self.kinds.values_mut() {
            kind.follow_growth(now, is_room_short);
            let Some(Widening { reach, .. }) = kind.widening else { continue };

            let late = kind.late(now, is_room_short).into_iter();
            let held =
                late.flat_map(|(receiver, sources)| sources.within(reach).map(move |counted| (receiver, counted)));
            held.take(SOURCES_MAX)
                .for_each(|(receiver, (source, messages))| feeders.add(receiver, source, messages, reach));
        }
        feeders
    }

    #[cfg(test)]
    pub(super) fn late(&self, now: BootInstant, is_room_short: bool) -> Vec<Vec<(&EntityKey, &Sources)>> {
        self.kinds.values().map(|kind| kind.late(now, is_room_short)).collect()
    }
}

impl Kind {
    fn follow_growth(&mut self, now: BootInstant, is_room_short: bool) {
        let messages: usize = self.late(now, is_room_short).iter().map(|(_, sources)| sources.waiting()).sum();
        if messages == 0 {
            self.widening = None;
        } else if let Some(is_new_peak) = self.widening.get_or_insert_with(|| Widening::new(now)).observe(messages, now)
        {
            self.receivers.values_mut().for_each(|receiver| receiver.sources.review(is_new_peak));
        }
    }

    /// The late receivers, those with the longest backlogs first. If room is short, every backlog is late that has lasted for
    /// some seconds.
    ///
    /// Receivers take turns, so a backlog ends after all shorter ones, and after as many messages of each longer one. A
    /// receiver's own pace says little at first, because it rises as the others end. Later it reveals a slow receiver among
    /// quick ones.
    fn late(&self, now: BootInstant, is_room_short: bool) -> Vec<(&EntityKey, &Sources)> {
        let mut receivers: Vec<_> = self.receivers.iter().collect();
        receivers.sort_by_key(|(_, receiver)| receiver.sources.waiting());

        let (mut late, mut shorter) = (Vec::new(), 0);
        for (place, (key, Receiver { drain, sources })) in receivers.into_iter().enumerate() {
            let waiting = sources.waiting();
            let (age, until_end) = (now.since(drain.began), shorter + waiting * (self.receivers.len() - place));
            if (age >= MEASURED_MIN && (is_room_short || self.drain.is_too_slow_for(until_end, now)))
                || (age >= DRAIN_TIME_MAX && drain.is_too_slow_for(waiting, now))
            {
                late.push((key, sources));
            }
            shorter += waiting;
        }
        late.reverse();
        late
    }
}
