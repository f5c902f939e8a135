//! Tells which sums of a roll-up a kind's rules allow to a user. Each error is a sentence for that user. Pure.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use berth_types::access::{Additions, User, is_shown};
use berth_types::field_path::FieldPath;
use berth_types::index;
use berth_types::rollup::Definition;

use super::rule::has_values_of;
use super::{Access, Names, Range};
use crate::rollups::Origin;

/// What the last deployment of an earlier state version has declared. Manifests store it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Former {
    /// The types of the events that this version may have written.
    pub(crate) events: BTreeSet<String>,
    /// The fields that its rules for reading name.
    pub(crate) readers: BTreeSet<String>,
}

impl Access {
    /// True if some reader sees all that the roll-up is made of.
    pub fn offers_rollup(&self, rollup: &Definition) -> bool {
        let all: Additions = self.additions().iter().map(|_| true).collect();
        !self.readers.is_nobody() && self.check_rollup(all, rollup).is_ok()
    }

    /// Checks that a reader with these additions sees the roll-up's events and its grouping fields.
    pub fn check_rollup(&self, additions: Additions, rollup: &Definition) -> Result<(), String> {
        let shown = self.names_for(additions);
        let shows_fields = rollup.group_by.iter().all(|field| shows_field(&shown, field));
        if shows_fields && rollup.events.iter().all(|event| shown.events.contains(event)) {
            return Ok(());
        }
        Err("the roll-up has events or grouping fields that the kind does not show to this caller; that needs the role read"
            .to_owned())
    }

    /// Like [`Self::check_rollup`], and the user must be a reader of every entity in the range.
    pub fn check_rollup_in(&self, user: User<'_>, range: &Range<'_>, rollup: &Definition) -> Result<(), String> {
        let additions = self.additions_in(user, range).ok_or(
            "this caller may not read all entities in these sums; name one with id, or select the groups that a rule gives it, \
             as in where=FIELD:eq:VALUE",
        )?;
        self.check_rollup(additions, rollup)
    }

    /// True if a reader with these additions sees the sums of this origin. Their events must have been shown in their own
    /// state version too, and each grouping field in every version since.
    pub fn shows_sums(&self, additions: Additions, rollup: &Definition, origin: Option<Origin>) -> bool {
        if self.check_rollup(additions, rollup).is_err() {
            return false;
        }
        let Some((origin, present)) = origin.zip(self.state_version) else { return true };

        let earlier = &self.adding.earlier;
        let written = origin.version_of_events();
        let former = earlier.declared.range(..=written).next_back();
        let mut events = rollup.events.iter().filter(|event| former.is_none_or(|(_, it)| it.events.contains(*event)));
        let shown_then = self.adding.names_at(additions, written);
        let shows_events = written == present || events.all(|event| shown_then.events.contains(event));

        let was_shown = |(place, field): (usize, &String)| {
            let since = origin.version_of_field(place);
            let changes = earlier.shown.keys().chain(earlier.added.keys()).copied().filter(|version| *version > since);
            let mut versions = changes.chain([since]).filter(|version| *version != present);
            since <= present && versions.all(|version| shows_field(&self.adding.names_at(additions, version), field))
        };
        written <= present && shows_events && rollup.group_by.iter().enumerate().all(was_shown)
    }

    /// Like [`Self::shows_sums`], for the groups in a range. A past value makes somebody a reader only if it has done so ever since.
    pub fn shows_sums_in(
        &self,
        user: User<'_>,
        range: &Range<'_>,
        rollup: &Definition,
        origin: Option<Origin>,
    ) -> bool {
        let has_named_readers = |field: &str| {
            let place = rollup.group_by.iter().position(|own| own == field);
            origin.zip(place).is_none_or(|(origin, place)| {
                !origin.has_new_text(place) && self.has_had_read_rule_since(origin.version_of_field(place), field)
            })
        };
        let fixed: Vec<_> = range.fixed.iter().copied().filter(|(field, _)| has_named_readers(field)).collect();
        let additions = self.additions_in(user, &Range { fixed: &fixed, ..*range });
        additions.is_some_and(|additions| self.shows_sums(additions, rollup, origin))
    }

    /// True if `migrate` has put a new text into a grouping field that names readers, as when an entity is sold.
    pub fn has_new_readers(&self, rollup: &Definition, origin: Origin) -> bool {
        let own = || self.readers.memberships().filter(|membership| membership.ancestor.is_none());
        let mut fields = rollup.group_by.iter().enumerate().filter(|(place, _)| origin.has_new_text(*place));
        fields.any(|(_, field)| own().any(|membership| has_values_of(field, membership.path)))
    }

    /// `None` unless the user may read every entity in the range.
    fn additions_in(&self, user: User<'_>, range: &Range<'_>) -> Option<Additions> {
        let additions = || self.additions().iter().map(|addition| addition.users().covers(user, range)).collect();
        self.readers.covers(user, range).then(additions)
    }

    /// Release 0.7.0 has not noted the rules of earlier versions, so those count as having had it.
    fn has_had_read_rule_since(&self, version: u32, field: &str) -> bool {
        let declared = &self.adding.earlier.declared;
        let first = declared.range(..=version).next_back().map_or(version, |(first, _)| *first);
        self.state_version == Some(version) || declared.range(first..).all(|(_, former)| former.readers.contains(field))
    }
}

fn shows_field(shown: &Names, field: &str) -> bool {
    index::is_built_in(field) || is_shown(&FieldPath::parse(field), &shown.state)
}
