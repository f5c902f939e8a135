//! The offences that a node knows, and the penalties that follow from them. Nodes merge their ledgers in any order, and come to
//! the same penalties. Pure: the caller passes the time, in microseconds since 1970.
//!
//! An offence penalizes its command on its entity for an hour. If the command has struck another entity of that kind within the hour
//! before, the penalty widens: to the family for an hour if both are relatives, and otherwise to the kind for five minutes.

use std::collections::BTreeSet;

use berth_shared::key::EntityKey;
use berth_shared::views::cluster_view::time_of;
use berth_shared::views::penalty_view::{Cause, PenaltyView, Scope};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::build::Build;
use crate::shard::kinds::penalties::{ERASURE, FORCED_REMOVAL, Rule, Ruling};

const MINUTE_MICROS: u64 = 60 * 1_000_000;
const HOUR_MICROS: u64 = 60 * MINUTE_MICROS;
/// The duration of a penalty that covers a kind.
const KIND_MICROS: u64 = 5 * MINUTE_MICROS;
/// An offence is the reason for widening a later one's penalty until that ends too.
const KEPT_MICROS: u64 = 2 * HOUR_MICROS;
/// Limit on the offences of a cluster. The oldest are dropped.
const OFFENCES_MAX: usize = 256;

/// This is also the content of the keeper's file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Ledger {
    /// Ascending by time and id.
    pub(super) offences: Vec<Offence>,
}

/// A command has hung or crashed a node. A copy can only gain a build and lifted scopes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Offence {
    /// Random.
    pub(super) id: u64,
    pub(super) time_micros: u64,
    /// As `kind/id`.
    pub(super) entity: String,
    pub(super) command: String,
    pub(super) cause: Cause,
    /// While the build is unknown, the offence counts for all builds.
    pub(super) build: Option<Build>,
    /// The scopes in which it causes no penalty. With [`Scope::Entity`], it counts for nothing at all.
    pub(super) lifted: BTreeSet<Scope>,
}

/// One offence's penalty in one scope.
#[derive(Debug)]
pub(super) struct Penalty<'a> {
    offence: &'a Offence,
    entity: EntityKey,
    scope: Scope,
}

impl Ledger {
    /// Returns true if the offence is new.
    pub(super) fn merge(&mut self, offence: Offence) -> bool {
        if let Some(known) = self.offences.iter_mut().find(|known| known.id == offence.id) {
            known.build = known.build.take().or(offence.build);
            known.lifted.extend(offence.lifted);
            return false;
        }

        let id = offence.id;
        self.offences.push(offence);
        self.offences.sort_by_key(|offence| (offence.time_micros, offence.id));
        self.offences.drain(..self.offences.len().saturating_sub(OFFENCES_MAX));
        self.offences.iter().any(|kept| kept.id == id)
    }

    pub(super) fn forget_old(&mut self, now_micros: u64) {
        self.offences.retain(|offence| offence.is_kept(now_micros));
    }

    /// The penalties that are in force on a node with this build, the newest first. Several offences may cause the same one.
    pub(super) fn penalties(&self, build: Option<&Build>, now_micros: u64) -> Vec<Penalty<'_>> {
        let counted = self.offences.iter().filter(|offence| offence.counts_for(build));
        let counted: Vec<_> = counted.filter_map(|offence| Some((offence, key_of(&offence.entity)?))).collect();

        let mut penalties = Vec::new();
        for (place, (offence, entity)) in counted.iter().enumerate().rev() {
            let earlier = counted[..place]
                .iter()
                .filter(|(earlier, other)| other.kind() == entity.kind() && other != entity && earlier.widens(offence));
            let wider =
                earlier.map(|(_, other)| if other.is_relative_of(entity) { Scope::Family } else { Scope::Kind });
            let scopes: BTreeSet<Scope> = wider.chain([Scope::Entity]).collect();
            let standing = scopes.difference(&offence.lifted);
            penalties.extend(standing.map(|scope| Penalty { offence, entity: entity.clone(), scope: *scope }));
        }
        penalties.retain(|penalty| now_micros < penalty.until_micros());
        penalties
    }

    /// Each penalty once, the widest first.
    pub(super) fn views(&self, build: Option<&Build>, now_micros: u64) -> Vec<PenaltyView> {
        let mut seen = BTreeSet::new();
        let mut views: Vec<_> = self.penalties(build, now_micros).iter().map(Penalty::view).collect();
        views.retain(|view| seen.insert(view.id.clone()));
        views.sort_by_key(|view| std::cmp::Reverse(view.scope));
        views
    }

    /// Ends the penalty with this id, and returns it. Lifting a wide one leaves those of the single entities in force.
    pub(super) fn lift(&mut self, id: &str, build: Option<&Build>, now_micros: u64) -> Option<PenaltyView> {
        let mut meant = self.penalties(build, now_micros);
        meant.retain(|penalty| penalty.id() == id);
        let view = meant.first()?.view();

        let causes: Vec<u64> = meant.iter().map(|penalty| penalty.offence.id).collect();
        causes.into_iter().for_each(|offence| self.lift_offence(offence, view.scope));
        Some(view)
    }

    pub(super) fn lift_offence(&mut self, id: u64, scope: Scope) {
        if let Some(offence) = self.offences.iter_mut().find(|offence| offence.id == id) {
            offence.lifted.insert(scope);
        }
    }
}

impl Offence {
    /// In both directions, so that a clock that was far ahead does not prolong a penalty.
    pub(super) fn is_kept(&self, now_micros: u64) -> bool {
        self.time_micros.abs_diff(now_micros) < KEPT_MICROS
    }

    fn counts_for(&self, build: Option<&Build>) -> bool {
        let is_same_code = self.build.as_ref().zip(build).is_none_or(|(its, own)| own.may_have_code_of(its));
        is_same_code && !self.lifted.contains(&Scope::Entity)
    }

    /// An erasure is never refused for what has happened to another entity.
    fn widens(&self, later: &Self) -> bool {
        self.command == later.command
            && ![ERASURE, FORCED_REMOVAL].contains(&self.command.as_str())
            && later.time_micros.abs_diff(self.time_micros) < HOUR_MICROS
    }
}

impl Penalty<'_> {
    pub(super) fn rule(&self) -> Rule {
        Rule { entity: self.entity.clone(), command: self.offence.command.clone(), ruling: Ruling::Refused(self.scope) }
    }

    fn until_micros(&self) -> u64 {
        self.offence.time_micros.saturating_add(if self.scope == Scope::Kind { KIND_MICROS } else { HOUR_MICROS })
    }

    /// A hash of all that the penalty covers. So it needs no escaping in a path, and brings no entity's id into the audit log.
    fn id(&self) -> String {
        let covered = match self.scope {
            Scope::Entity => self.entity.id(),
            Scope::Family => self.entity.root().1,
            Scope::Kind => "",
        };
        let text = format!("{} {} {} {covered}", self.scope as u8, self.entity.kind(), self.offence.command);
        format!("{:012x}", xxh3_64(text.as_bytes()) >> 16)
    }

    fn view(&self) -> PenaltyView {
        PenaltyView {
            id: self.id(),
            scope: self.scope,
            kind: self.entity.kind().to_owned(),
            entity: self.entity.id().to_owned(),
            command: self.offence.command.clone(),
            cause: self.offence.cause,
            until: time_of(self.until_micros()).unwrap_or_default(),
        }
    }
}

/// Reads `kind/id`.
pub(super) fn key_of(entity: &str) -> Option<EntityKey> {
    let (kind, id) = entity.split_once('/')?;
    EntityKey::new(kind, id).ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn offence(minute: u64, entity: &str, command: &str) -> Offence {
        let (entity, command, lifted) = (entity.to_owned(), command.to_owned(), BTreeSet::new());
        let time_micros = minute * MINUTE_MICROS;
        Offence { id: minute, time_micros, entity, command, cause: Cause::Hang, build: None, lifted }
    }

    fn ledger_of(offences: impl IntoIterator<Item = Offence>) -> Ledger {
        let mut ledger = Ledger::default();
        for offence in offences {
            ledger.merge(offence);
        }
        ledger
    }

    fn scopes_at(ledger: &Ledger, minute: u64) -> Vec<Scope> {
        let mut ledger = ledger.clone();
        ledger.forget_old(minute * MINUTE_MICROS);
        ledger.views(None, minute * MINUTE_MICROS).iter().map(|view| view.scope).collect()
    }

    #[test]
    fn a_penalty_widens_to_the_family_first() {
        let mut ledger = ledger_of([offence(0, "org.file/acme/1", "move")]);
        assert_eq!(scopes_at(&ledger, 0), [Scope::Entity]);

        ledger.merge(offence(10, "org.file/acme/2", "move"));
        assert_eq!(scopes_at(&ledger, 10), [Scope::Family, Scope::Entity, Scope::Entity]);

        ledger.merge(offence(20, "org.file/other/1", "move"));
        assert_eq!(scopes_at(&ledger, 24)[..2], [Scope::Kind, Scope::Family]);
        assert_eq!(scopes_at(&ledger, 25), [Scope::Family, Scope::Entity, Scope::Entity, Scope::Entity]);
        assert_eq!(scopes_at(&ledger, 69), [Scope::Family, Scope::Entity, Scope::Entity]);
        assert_eq!(scopes_at(&ledger, 80), []);
    }

    #[test]
    fn unrelated_offences_widen_nothing() {
        for (first, second) in [
            (offence(50, "drive/a", "move"), offence(61, "drive/a", "move")),
            (offence(50, "drive/a", "move"), offence(61, "drive/b", "copy")),
            (offence(50, "drive/a", "move"), offence(61, "cart/b", "move")),
            (offence(0, "drive/a", "move"), offence(61, "drive/b", "move")),
            (offence(50, "drive/a", ERASURE), offence(61, "drive/b", ERASURE)),
        ] {
            let ledger = ledger_of([first, second]);
            assert_eq!(scopes_at(&ledger, 61).into_iter().max(), Some(Scope::Entity), "{ledger:?}");
        }
    }

    #[test]
    fn a_lifted_kind_keeps_its_entities_penalized() {
        let before = ledger_of((0..3).map(|minute| offence(minute, &format!("drive/{minute}"), "move")));
        let (mut ledger, now_micros) = (before.clone(), 3 * MINUTE_MICROS);
        let widest = ledger.views(None, now_micros).remove(0);
        assert_eq!(ledger.lift(&widest.id, None, now_micros), Some(widest.clone()));
        assert_eq!(ledger.lift(&widest.id, None, now_micros), None);

        let ledger = ledger_of(ledger.offences.into_iter().chain(before.offences));
        assert_eq!(scopes_at(&ledger, 3), [Scope::Entity; 3], "a node that has missed the lift does not undo it");
    }

    #[test]
    fn a_lifted_entity_is_no_reason_to_widen() {
        let mut ledger = ledger_of([offence(0, "drive/a", "move")]);
        let id = ledger.views(None, 0).remove(0).id;
        ledger.lift(&id, None, 0).unwrap();
        ledger.merge(offence(1, "drive/b", "move"));
        assert_eq!(scopes_at(&ledger, 1), [Scope::Entity]);
    }

    #[test]
    fn another_build_ends_a_penalty() {
        let build = |architecture: &str, checksum| Build { architecture: architecture.to_owned(), bytes: 1, checksum };
        let ledger = ledger_of([Offence { build: Some(build("x86_64", 1)), ..offence(0, "drive/a", "move") }]);
        let counts = [build("x86_64", 1), build("x86_64", 2), build("aarch64", 2)];
        assert_eq!(counts.map(|own| ledger.penalties(Some(&own), 0).len()), [1, 0, 1]);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(16))]

        #[test]
        fn merging_is_independent_of_order(copies in prop::collection::vec((0..300_u64, any::<bool>()), 0..600)) {
            let copy = |(minute, is_lifted): &(u64, bool)| {
                let lifted = is_lifted.then_some(Scope::Kind).into_iter().collect();
                Offence { lifted, ..offence(*minute, "drive/a", "move") }
            };
            let ledger = ledger_of(copies.iter().map(copy));
            prop_assert!(ledger.offences.len() <= OFFENCES_MAX);
            prop_assert_eq!(ledger, ledger_of(copies.iter().rev().map(copy)));
        }
    }
}
