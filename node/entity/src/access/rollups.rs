//! Tells which sums of a roll-up a kind's rules allow to a user. Each error is a sentence for that user. Pure.

use berth_types::access::{Additions, User, is_shown};
use berth_types::field_path::FieldPath;
use berth_types::index;
use berth_types::rollup::Definition;

use super::rule::has_values_of;
use super::{Access, Names, Range};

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

    /// True if a reader with these additions sees the sums that this state version has written. It must have shown their events
    /// too, and each of their grouping fields must have been shown ever since. A kind in Rust has no such versions.
    pub fn shows_sums(&self, additions: Additions, rollup: &Definition, state_version: Option<u32>) -> bool {
        if self.check_rollup(additions, rollup).is_err() {
            return false;
        }
        let Some(version) = self.other_version(state_version) else { return true };

        let earlier = &self.adding.earlier;
        let shown_then = self.adding.names_at(additions, version);
        let mut events = rollup.events.iter().filter(|event| !earlier.declared.lacks_event(version, event));

        let changes = earlier.shown.keys().chain(earlier.added.keys()).filter(|later| **later > version);
        let shown_later: Vec<Names> = changes.map(|later| self.adding.names_at(additions, *later)).collect();
        let mut fields = rollup.group_by.iter().filter(|field| !earlier.declared.lacks_field(version, field));

        Some(version) < self.state_version
            && events.all(|event| shown_then.events.contains(event))
            && fields.all(|field| shown_later.iter().chain([&shown_then]).all(|shown| shows_field(shown, field)))
    }

    /// Like [`Self::shows_sums`], for the groups in a range. A past value makes somebody a reader only if it has done so ever since.
    pub fn shows_sums_in(
        &self,
        user: User<'_>,
        range: &Range<'_>,
        rollup: &Definition,
        state_version: Option<u32>,
    ) -> bool {
        let declared = &self.adding.earlier.declared;
        let other = self.other_version(state_version);
        let counts = |field: &str| other.is_none_or(|version| declared.has_read_rule_since(version, field));
        let fixed: Vec<_> = range.fixed.iter().copied().filter(|(field, _)| counts(field)).collect();

        let additions = self.additions_in(user, &Range { fixed: &fixed, ..*range });
        additions.is_some_and(|additions| self.shows_sums(additions, rollup, state_version))
    }

    /// True if the field was added after this state version, and names no readers. Earlier sums then belong to its present value.
    pub fn is_later_label(&self, field: &str, state_version: Option<u32>) -> bool {
        let mut own = self.readers.memberships().filter(|membership| membership.ancestor.is_none());
        let is_later = |version: u32| self.adding.earlier.declared.lacks_field(version, field);
        self.other_version(state_version).is_some_and(is_later)
            && !own.any(|membership| has_values_of(field, membership.path))
    }

    /// The state version, unless it is that of these rules.
    fn other_version(&self, state_version: Option<u32>) -> Option<u32> {
        state_version.filter(|version| self.state_version.is_some_and(|own| own != *version))
    }

    /// `None` unless the user may read every entity in the range.
    fn additions_in(&self, user: User<'_>, range: &Range<'_>) -> Option<Additions> {
        let additions = || self.additions().iter().map(|addition| addition.users().covers(user, range)).collect();
        self.readers.covers(user, range).then(additions)
    }
}

fn shows_field(shown: &Names, field: &str) -> bool {
    index::is_built_in(field) || is_shown(&FieldPath::parse(field), &shown.state)
}
