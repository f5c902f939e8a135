//! Back-pressure: tells which commands feed a receiver that is too far behind. Pure.
//!
//! Only clients and timers are held back, and never a message. So entities that send to each other cannot deadlock, but the
//! pressure must skip all hops in between. For that, each message has the [`Source`] of its chain. The receiver's node
//! publishes the sources that it finds in the backlog, and all owners refuse the commands that would begin such a chain.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use berth_shared::key::check_kind;

use super::envelope::{Envelope, kind_of};

/// If a route feeds a backlog through more entities than this, it is held back as a whole. They are probably new each time.
const ENTRIES_MAX: usize = 64;
/// An entry with fewer messages in a backlog is not its cause.
const MESSAGES_MIN: usize = 4;
/// Limit on the hashes that one node publishes.
const HASHES_MAX: usize = 512;

/// Two hashes of the first message or call of a chain. The *route* covers its command and the kinds of its sender and its
/// receiver. The *entry* also covers the receiver's id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Source(u32, u32);

/// The sources that are found in late backlogs: the messages of each entry, by the receiver's kind and by route.
#[derive(Clone, Debug, Default)]
pub struct Feeders(BTreeMap<String, BTreeMap<u32, BTreeMap<u32, usize>>>);

/// The routes and entries that are held back in the cluster, each with the kind of the receiver that it feeds.
#[derive(Debug, Default)]
pub struct BackPressure(BTreeMap<u32, String>);

impl Source {
    /// The first message of a chain stores no source, because it is the source itself.
    pub(crate) fn of(envelope: &Envelope) -> Self {
        envelope.source.unwrap_or_else(|| {
            let hash = |seed: u64, text: &str| xxh3_64_with_seed(text.as_bytes(), seed);
            let route =
                [kind_of(&envelope.from), kind_of(&envelope.to), envelope.command.as_str()].into_iter().fold(0, hash);
            Self(route as u32, hash(route, &envelope.to) as u32)
        })
    }
}

impl Feeders {
    /// The kinds of the late receivers.
    pub fn kinds(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    pub(crate) fn add(&mut self, kind: &str, source: Source) {
        self.count(kind, source, 1);
    }

    fn count(&mut self, kind: &str, Source(route, entry): Source, messages: usize) {
        let entries = self.0.entry(kind.to_owned()).or_default().entry(route).or_default();
        if entries.len() <= ENTRIES_MAX {
            *entries.entry(entry).or_default() += messages;
        }
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        for (kind, routes) in &other.0 {
            for (route, entries) in routes {
                entries.iter().for_each(|(entry, messages)| self.count(kind, Source(*route, *entry), *messages));
            }
        }
    }
}

/// The text for gossip: a word such as `account:1f0c2a9e:41d7b368` for each kind, followed by a space.
impl fmt::Display for Feeders {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let routes: usize = self.0.values().map(BTreeMap::len).sum();
        let entries_max = ENTRIES_MAX.min(HASHES_MAX / routes.max(1));

        for (kind, routes) in &self.0 {
            f.write_str(kind)?;
            for (route, entries) in routes {
                if entries.len() > entries_max {
                    write!(f, ":{route:x}")?;
                } else {
                    let mut causes = entries.iter().filter(|(_, messages)| **messages >= MESSAGES_MIN);
                    causes.try_for_each(|(entry, _)| write!(f, ":{entry:x}"))?;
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
    pub(crate) fn fed_by(&self, Source(route, entry): Source) -> Option<&str> {
        self.0.get(&entry).or_else(|| self.0.get(&route)).map(String::as_str)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source(from: &str, to: &str) -> Source {
        let row = format!(r#"{{"from":"{from}","version":1,"place":0,"to":"{to}","command":"go","body":0,"left":7}}"#);
        Source::of(&Envelope::read(row.as_bytes()).unwrap())
    }

    #[test]
    fn many_entries_stand_for_their_route() {
        for (entries, of_new_entry) in [(ENTRIES_MAX, None), (ENTRIES_MAX + 1, Some("ledger"))] {
            let mut feeders = Feeders::default();
            (0..entries).for_each(|id| feeders.count("ledger", source("order/1", &format!("payment/{id}")), 4));
            let pressure = BackPressure::read([feeders.to_string().as_str()]);

            assert_eq!(pressure.fed_by(source("order/2", "payment/0")), Some("ledger"));
            assert_eq!(pressure.fed_by(source("order/2", "payment/new")), of_new_entry);
            assert_eq!(pressure.fed_by(source("refund/2", "payment/0")), None);
        }
    }

    /// Other releases must read it.
    #[test]
    fn feeders_have_this_text() {
        let mut feeders = Feeders::default();
        [("a", 10), ("a", 11), ("b.c", 255)]
            .into_iter()
            .for_each(|(kind, entry)| feeders.count(kind, Source(1, entry), 4));
        // A single message is no cause.
        feeders.add("a", Source(1, 12));
        assert_eq!(feeders.to_string(), "a:a:b b.c:ff ");
        assert_eq!(BackPressure::read(["a <b>:1 b.c:later:ff"]).0, BTreeMap::from([(255, "b.c".to_owned())]));
    }
}
