//! Tells which indexes, queries and listings a kind's rules allow to a user. Pure.

use std::hash::{DefaultHasher, Hash, Hasher};

use berth_types::access::{Additions, User, is_shown};
use berth_types::field_path::FieldPath;
use berth_types::index::{self, Definition, PARENT, TENANT};
use berth_types::key;

use super::rule::{Condition, Membership, Rule, has_values_of};
use super::{Access, Range, members};

impl Access {
    /// True if [`Self::check_query`] can allow this index to some user.
    pub fn offers(&self, index: &Definition) -> bool {
        index.fields().all(|field| self.shows(field) || self.adds(field) || self.names_readers(field))
    }

    /// True if a rule for reading compares this indexed field with the user.
    pub fn names_readers(&self, field: &str) -> bool {
        self.readers.named_fields().any(|path| has_values_of(field, path))
    }

    /// Checks that a query reads only rows that `user` may see. Filtering its results would not be enough, because cursors hold
    /// the values of rows that were merely read. A listing counts as an index without fields. The error is a sentence for the user.
    ///
    /// Conditions on ancestors of the kind `assumed`, and above, are taken to hold. That tells whether their states are worth reading.
    pub fn check_query(
        &self,
        user: User<'_>,
        index: &Definition,
        range: &Range<'_>,
        assumed: Option<&str>,
    ) -> Result<(), String> {
        let is_assumed = |condition: &Condition| match (condition, assumed) {
            (Condition::In(Membership { ancestor: Some(kind), .. }), Some(nearest)) => {
                !user.is_anonymous() && (*kind == nearest || key::is_ancestor_kind(kind, nearest))
            }
            _ => false,
        };
        let holds = |condition: Condition, range: &Range<'_>| Rule(vec![condition]).covers(user, range);
        let covers = |rule: &&Rule| rule.0.iter().all(|condition| is_assumed(condition) || holds(*condition, range));
        let covering: Vec<&Rule> = self.readers.rules().iter().filter(covers).collect();
        if covering.is_empty() {
            return Err(self.way_to_own(user, index));
        }
        // A hidden field tells nothing new if it is fixed to the user's own value, by which a rule lets the user read.
        let proves = |field: &str| {
            let own = covering.iter().flat_map(|rule| rule.memberships()).filter(|it| it.ancestor.is_none());
            let fixed: Vec<_> = range.fixed.iter().copied().filter(|(fixed, _)| *fixed == field).collect();
            own.map(Condition::In).any(|condition| holds(condition, &Range { fixed: &fixed, ancestors: &[] }))
        };
        let additions: Additions =
            self.additions().iter().map(|addition| addition.users.rules().iter().any(|rule| covers(&rule))).collect();
        let is_added = |field: &str| {
            self.adding.among(additions).any(|addition| is_shown(&FieldPath::parse(field), addition.state()))
        };
        match index.fields().find(|field| !self.shows(field) && !is_added(field) && !proves(field)) {
            None => Ok(()),
            Some(field) if self.adds(field) => Err(format!(
                "no access rule shows the field {field} of all these entities to this caller; leave it out, or add \
                 conditions that prove such a rule"
            )),
            Some(field)
                if !user.is_anonymous() && self.readers.member_fields().any(|path| has_values_of(field, path)) =>
            {
                Err(format!(
                    "the kind does not show the field {field}; leave it out, or use only where={field}:eq:{} for it",
                    user.principal
                ))
            }
            Some(_) => {
                Err("the index has fields that the kind does not show; leave them out of the request".to_owned())
            }
        }
    }

    /// Tells a user who may not read all entities how to find its own, in a query with the fields of `index`.
    fn way_to_own(&self, user: User<'_>, index: &Definition) -> String {
        let is_used = |field: &&String| index.position(field).is_some();
        // An index is sorted by at most one array field.
        let is_array = |field: &String| FieldPath::parse(field).is_array();
        let is_possible = |field: &&String| !is_array(field) || !index.on.iter().any(is_array);
        let field = self.own_fields.iter().find(is_used).or_else(|| self.own_fields.iter().find(is_possible));
        let own =
            |field| format!("add where={field}:eq:{} in place of any other condition on that field", user.principal);
        let mut ways: Vec<String> = field.map(own).into_iter().collect();
        for way in self.readers.memberships().filter_map(way_through) {
            if !ways.contains(&way) {
                ways.push(way);
            }
        }
        let way = match ways.is_empty() {
            _ if user.is_anonymous() => "send a credential".to_owned(),
            false => ways.join("; or "),
            true => "no index for this request can name their readers, so read each entity by its id".to_owned(),
        };
        format!("this caller may not read all entities of the kind; {way}")
    }

    /// True if every reader sees the field of an index.
    pub fn shows(&self, field: &str) -> bool {
        index::is_built_in(field) || is_shown(&FieldPath::parse(field), &self.names.state)
    }

    /// True if some rule adds it.
    fn adds(&self, field: &str) -> bool {
        self.additions().iter().any(|addition| is_shown(&FieldPath::parse(field), addition.state()))
    }
}

/// A hash that changes with the fields of a state at these paths. It is the same on all nodes of a release.
pub fn members_digest(state: &[u8], paths: &[&FieldPath]) -> u64 {
    let mut hasher = DefaultHasher::new();
    paths.iter().for_each(|path| members::span(state, path).map(|span| &state[span]).hash(&mut hasher));
    hasher.finish()
}

/// How a query can meet a condition on an ancestor or on a claim.
fn way_through(Membership { ancestor, path, claim, .. }: Membership) -> Option<String> {
    match ancestor {
        Some(kind) => Some(format!(
            "name one {kind} to which it belongs, with where={}:eq:ID on an index that begins with that field, or with \
             prefix=ID/ in a listing",
            if key::parent_kind(kind).is_none() { TENANT } else { PARENT }
        )),
        None => claim.map(|claim| format!("add where={path}:eq:VALUE with the value of its claim {claim}")),
    }
}
