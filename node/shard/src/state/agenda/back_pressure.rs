//! Back-pressure: tells which commands feed a receiver that is too far behind. Pure.
//!
//! Only clients and timers are held back, and never a message. So entities that send to each other cannot deadlock, but the
//! pressure must skip all hops in between. For that, each message has the [`Source`] of its chain. The receiver's node
//! publishes the sources that it finds in the backlog, and all owners refuse the commands that would begin such a chain.
//!
//! At first, only the sources of the families that have caused the backlog are published. But a producer may use a new sender or
//! a new first receiver for each command, so its next source may be in no backlog yet. If the backlog keeps growing, its [`Reach`]
//! therefore widens, and many similar sources are published as one *pattern*, which is as narrow as possible.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use berth_shared::key::{EntityKey, check_kind, hash_of};

use super::envelope::{Envelope, kind_of};
use super::widening::Reach;

/// Limit on the patterns of a route. If widening needs more, the route is held back as a whole.
const PATTERNS_MAX: usize = 64;
/// A family that feeds backlogs through more hubs than this is held back as a whole. After widening, so is a hub with more families.
const SIMILAR_MAX: usize = 8;
/// A pattern with fewer messages in the backlogs is not their cause.
pub(crate) const MESSAGES_MIN: usize = 4;
/// Nor is a family whose messages the largest one outnumbers more than this many times.
const OUTNUMBERED_MAX: usize = 4;
/// Limit on the hashes that one node publishes.
const HASHES_MAX: usize = 512;

/// Three hashes of the first message or call of a chain:
///
/// 1. The *route* covers its command, and the kinds of its sender and its receiver.
/// 2. The *entry* is its receiver. An entry that passes messages on to a late receiver is a *hub*.
/// 3. The *family* is the sender's, or the receiver's if only that has a parent. It usually stands for a tenant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Source(pub(crate) u32, pub(crate) u32, #[serde(default)] pub(crate) u32);

/// The sources that are found in late backlogs, by the receiver's kind and by route. Each shard adds a bounded sample.
#[derive(Clone, Debug, Default)]
pub struct Feeders(BTreeMap<String, BTreeMap<u32, Route>>);

/// The hashes of the patterns that are held back in the cluster, each with the kind of the receiver that it feeds.
#[derive(Debug, Default)]
pub struct BackPressure(BTreeMap<u32, String>);

/// The number of messages from each feeder of one route.
#[derive(Clone, Debug, Default)]
struct Route(BTreeMap<Feeder, usize>);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Feeder {
    entry: u32,
    family: u32,
    /// True if the entry is the late receiver itself, so that every message to it feeds the backlog.
    is_direct: bool,
    reach: Reach,
}

/// A set of sources with the same route.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Pattern {
    Exact { entry: u32, family: u32 },
    Entry(u32),
    Family(u32),
    All,
}

impl Source {
    /// The first message of a chain stores no source, because it is the source itself.
    pub(crate) fn of(envelope: &Envelope) -> Self {
        envelope.source.unwrap_or_else(|| {
            let (from, to) = (envelope.from.as_str(), envelope.to.as_str());
            let hash = |seed: u64, text: &str| xxh3_64_with_seed(text.as_bytes(), seed);
            let route = [kind_of(from), kind_of(to), envelope.command.as_str()].into_iter().fold(0, hash);

            let member = [from, to].into_iter().find(|key| kind_of(key).contains('.')).unwrap_or(from);
            let (kind, id) = member.split_once('/').unwrap_or_default();
            Self(route as u32, entry_of(to), hash_of(kind.as_bytes(), id.as_bytes()) as u32)
        })
    }

    pub(crate) fn family(self) -> u32 {
        self.2
    }
}

/// The families that have caused these messages to one receiver, each with at least `messages_min` of them.
pub(crate) fn main_families(sources: impl Iterator<Item = (Source, usize)>, messages_min: usize) -> BTreeSet<u32> {
    let mut families = BTreeMap::<u32, usize>::new();
    sources.for_each(|(source, messages)| *families.entry(source.family()).or_default() += messages);

    let least = families.values().max().map_or(0, |most| most.div_ceil(OUTNUMBERED_MAX)).max(messages_min);
    families.into_iter().filter(|(_, messages)| *messages >= least).map(|(family, _)| family).collect()
}

fn entry_of(receiver: &str) -> u32 {
    xxh3_64(receiver.as_bytes()) as u32
}

impl Feeders {
    /// The kinds of the late receivers.
    pub fn kinds(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    pub(crate) fn add(
        &mut self,
        receiver: &EntityKey,
        Source(route, entry, family): Source,
        messages: usize,
        reach: Reach,
    ) {
        let feeder = Feeder { entry, family, is_direct: entry == entry_of(receiver.as_str()), reach };
        self.route(receiver.kind(), route).add(feeder, messages);
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        for (kind, routes) in &other.0 {
            for (hash, route) in routes {
                let own = self.route(kind, *hash);
                route.0.iter().for_each(|(feeder, messages)| own.add(*feeder, *messages));
            }
        }
    }

    fn route(&mut self, kind: &str, route: u32) -> &mut Route {
        self.0.entry(kind.to_owned()).or_default().entry(route).or_default()
    }
}

/// The text for gossip: a word such as `account:1f0c2a9e:41d7b368` for each kind, followed by a space.
impl fmt::Display for Feeders {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let routes: usize = self.0.values().map(BTreeMap::len).sum();
        let patterns_max = PATTERNS_MAX.min(HASHES_MAX / routes.max(1));

        for (kind, routes) in &self.0 {
            f.write_str(kind)?;
            for (hash, route) in routes {
                for pattern in route.patterns(patterns_max) {
                    write!(f, ":{:x}", pattern.hash_in(*hash))?;
                }
            }
            f.write_str(" ")?;
        }
        Ok(())
    }
}

impl BackPressure {
    /// Reads the texts of the nodes' [`Feeders`], and skips unreadable parts.
    pub fn read<'a>(texts: impl IntoIterator<Item = &'a str>) -> Self {
        let words = texts.into_iter().flat_map(|text| text.split(' ')).filter_map(|word| word.split_once(':'));
        let mut held = BTreeMap::new();
        for (kind, hashes) in words.filter(|(kind, _)| check_kind(kind).is_ok()) {
            let hashes = hashes.split(':').filter_map(|hash| u32::from_str_radix(hash, 16).ok());
            held.extend(hashes.map(|hash| (hash, kind.to_owned())));
        }
        Self(held)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The kind of the late receiver that this source feeds, if there is one.
    pub(crate) fn fed_by(&self, Source(route, entry, family): Source) -> Option<&str> {
        let patterns = [Pattern::Exact { entry, family }, Pattern::Entry(entry), Pattern::Family(family), Pattern::All];
        patterns.into_iter().find_map(|pattern| self.0.get(&pattern.hash_in(route))).map(String::as_str)
    }
}

impl Route {
    fn add(&mut self, feeder: Feeder, messages: usize) {
        *self.0.entry(feeder).or_default() += messages;
    }

    /// The patterns to hold back. Families come before entries, because tenants may share an entry.
    fn patterns(&self, patterns_max: usize) -> Vec<Pattern> {
        let entries = counts(self.0.keys().map(|feeder| feeder.family));
        let hubs = counts(self.0.keys().filter(|feeder| !feeder.is_direct).map(|feeder| feeder.family));
        let is_wide = |family: u32| {
            entries[&family] > patterns_max / 2 || hubs.get(&family).is_some_and(|hubs| *hubs > SIMILAR_MAX)
        };
        let families = counts(self.0.keys().filter(|feeder| !is_wide(feeder.family)).map(|feeder| feeder.entry));

        let mut patterns = BTreeMap::<Pattern, (Reach, usize)>::new();
        for (&Feeder { entry, family, is_direct, reach }, messages) in &self.0 {
            let pattern = if is_wide(family) {
                Pattern::Family(family)
            } else if reach == Reach::Similar && (is_direct || families[&entry] > SIMILAR_MAX) {
                Pattern::Entry(entry)
            } else {
                Pattern::Exact { entry, family }
            };
            let (widest, sum) = patterns.entry(pattern).or_insert((reach, 0));
            (*widest, *sum) = (reach.max(*widest), *sum + messages);
        }

        if patterns.values().filter(|(reach, _)| *reach == Reach::Similar).count() > patterns_max {
            return vec![Pattern::All];
        }
        let mut patterns: Vec<_> =
            patterns.into_iter().filter(|(_, (_, messages))| *messages >= MESSAGES_MIN).collect();
        patterns.sort_by_key(|(_, urgency)| Reverse(*urgency));
        patterns.into_iter().take(patterns_max).map(|(pattern, _)| pattern).collect()
    }
}

fn counts(hashes: impl Iterator<Item = u32>) -> BTreeMap<u32, usize> {
    let mut counts = BTreeMap::<u32, usize>::new();
    for hash in hashes {
        *counts.entry(hash).or_default() += 1;
    }
    counts
}

impl Pattern {
    /// The parts are hashes already. The rotation tells an entity's role as an entry from that as a family's root.
    fn hash_in(self, route: u32) -> u32 {
        match self {
            Self::Exact { entry, family } => route ^ entry ^ family.rotate_left(1),
            Self::Entry(entry) => route ^ entry,
            Self::Family(family) => route ^ family.rotate_left(1),
            Self::All => route,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source(from: &str, to: &str) -> Source {
        let row = format!(r#"{{"from":"{from}","version":1,"place":0,"to":"{to}","command":"go","body":0,"left":7}}"#);
        Source::of(&Envelope::read(row.as_bytes()).unwrap())
    }

    /// Lets `count` chains feed a late inbox, with their number in place of each `#`. Tells which sources are then held back.
    fn fed(reach: Reach, count: usize, from: &str, to: &str, inbox: &str) -> impl Fn(&str, &str) -> bool + use<> {
        let (mut of_shard, mut feeders) = (Feeders::default(), Feeders::default());
        for number in 0..count {
            let [from, to, inbox] = [from, to, inbox].map(|text| text.replace('#', &number.to_string()));
            of_shard.add(&EntityKey::new("inbox", &inbox).unwrap(), source(&from, &to), MESSAGES_MIN, reach);
        }
        feeders.merge(&of_shard);

        let pressure = BackPressure::read([feeders.to_string().as_str()]);
        move |from: &str, to: &str| pressure.fed_by(source(from, to)) == Some("inbox")
    }

    #[test]
    fn at_first_only_the_causes_are_held_back() {
        for (to, other) in [("inbox/slow", "inbox/slow"), ("router/mail", "router/mail"), ("payment/#", "payment/new")]
        {
            let holds = fed(Reach::Causes, 1000, "order/#", to, "slow");
            let is_held = |number: &usize| holds(&format!("order/{number}"), &to.replace('#', &number.to_string()));
            assert_eq!((0..1000).filter(is_held).count(), PATTERNS_MAX, "{to}");
            assert!(!holds("order/new", other), "{to}");
        }
    }

    #[test]
    fn a_late_receiver_closes_for_all_senders() {
        let holds = fed(Reach::Similar, SIMILAR_MAX + 1, "order/1", "inbox/#", "#");
        assert!(holds("order/new", "inbox/0") && !holds("order/1", "inbox/quick"));
    }

    #[test]
    fn a_hub_closes_only_for_its_feeders() {
        for (families, is_closed) in [(SIMILAR_MAX, false), (SIMILAR_MAX + 1, true), (1000, true)] {
            let holds = fed(Reach::Similar, families, "order/#", "router/mail", "slow");
            assert!(holds("order/0", "router/mail") && !holds("order/0", "router/sms"));
            assert_eq!(holds("order/new", "router/mail"), is_closed);
        }
    }

    #[test]
    fn a_wide_tenant_is_held_back_alone() {
        for (count, from, to, inbox) in [
            (SIMILAR_MAX + 1, "org.campaign/big/#", "org.list/big/#", "slow"),
            (1000, "org.campaign/big/#", "list/#", "slow"),
            (1000, "request/#", "org.list/big/#", "slow"),
            (1000, "campaign/big", "inbox/#", "#"),
        ] {
            for reach in [Reach::Causes, Reach::Similar] {
                let holds = fed(reach, count, from, to, inbox);
                let [from, to] = [from, to].map(|key| key.replace('#', "new"));
                assert!(holds(&from, &to), "{from}");
                assert!(!holds(&from.replace("big", "small"), &to.replace("big", "small")), "{from}");
            }
        }
    }

    #[test]
    fn many_unrelated_sources_stand_for_their_route() {
        for (count, is_closed) in [(PATTERNS_MAX, false), (PATTERNS_MAX + 1, true)] {
            let holds = fed(Reach::Similar, count, "order/#", "payment/#", "slow");
            assert!(holds("order/0", "payment/0") && !holds("refund/0", "payment/0"));
            assert_eq!(holds("order/new", "payment/new"), is_closed);
        }
    }

    /// Other releases must read it.
    #[test]
    fn feeders_have_this_text() {
        let mut feeders = Feeders::default();
        // A single message is no cause.
        for (kind, entry, messages) in [("a", 10, 4), ("a", 11, 4), ("a", 12, 1), ("b.c", 15, 4)] {
            feeders.add(&EntityKey::new(kind, "1/2").unwrap(), Source(0x100, entry, 0x10), messages, Reach::Causes);
        }
        assert_eq!(feeders.to_string(), "a:12a:12b b.c:12f ");
        assert_eq!(BackPressure::read(["a <b>:1 b.c:later:ff"]).0, BTreeMap::from([(255, "b.c".to_owned())]));
    }
}
