//! Chooses the indexes that can answer a query or totals, or says which one to declare. Pure.

use std::cmp::Reverse;

use berth_shared::key;
use berth_shared::problem::Code;
use berth_shared::protocol::message::Consistency;
use berth_shared::protocol::query::{
    self as wire, Definition, FIELDS_MAX, INDEXES_MAX, Includes, Operator, PARENT, TENANT, check_field,
};

use super::arrays;
use super::cursor::Cursor;
use super::live::Interest;
use super::request::{CONDITIONS_MAX, Condition};
use super::tenant::Scope;
use crate::forward::catalog::Catalog;
use crate::forward::query::Sharing;
use crate::operations::parse::check_kind;
use crate::operations::problem::Problem;

/// The parameters of totals that name fields.
const TOTALS: [&str; 4] = ["group", "sum", "min", "max"];
const SEPARATOR_HINT: &str =
    "order takes one field, as -FIELD to sort descending; repeat include, group, sum, min or max for several fields";

/// The parts of a query or of totals that decide about the index.
#[derive(Clone, Debug)]
pub(super) struct Question<'a> {
    pub(super) kind: &'a str,
    pub(super) conditions: &'a [Condition],
    pub(super) order: Option<&'a str>,
    /// The fields whose relatives are included.
    pub(super) references: &'a [String],
    /// The fields of each of [`TOTALS`].
    pub(super) totals: [&'a [String]; 4],
    pub(super) is_for_totals: bool,
    pub(super) cursor: Option<Cursor>,
    pub(super) through: Option<Cursor>,
    pub(super) consistency: Consistency,
    /// The caller cannot ask for a next page, so this one must be full.
    pub(super) is_live: bool,
    /// Is told which rows the answer depends on.
    pub(super) interest: Option<&'a Interest>,
    pub(super) sharing: Option<&'a Sharing<'a>>,
}

#[derive(Debug)]
pub(super) struct Plan<'a> {
    /// On the declared fields, with typed values, and narrowed to the caller's tenant.
    pub(super) conditions: Vec<wire::Condition>,
    /// The indexes that fit, the best first. Never empty.
    pub(super) indexes: Vec<&'a Definition>,
    /// Depends on the caller's roles, and so is added later.
    pub(super) includes: Option<Includes>,
    pub(super) catalog: &'a Catalog,
}

/// The index that would serve a request best.
#[derive(Debug)]
pub(super) struct Advice {
    pub(super) index: Definition,
    /// As in [`Plan`].
    pub(super) conditions: Vec<wire::Condition>,
    /// The problem that tells how to declare the index.
    pub(super) no_index: Problem,
}

/// What an index must offer.
struct Needs<'a> {
    conditions: &'a [wire::Condition],
    /// The field to sort by, unless `eq` fixes it.
    order: Option<&'a str>,
    /// All fields of the request, each once.
    fields: Vec<&'a str>,
    /// Those of them that lead into arrays.
    arrays: Vec<&'a str>,
    /// As in [`arrays::check`].
    group: Option<&'a [String]>,
    /// The fields of totals.
    totals: [&'a [String]; 4],
    /// The field with which the index must begin, for a caller that may read only some ids.
    first: Option<&'static str>,
}

impl<'a> Question<'a> {
    pub(super) fn new(kind: &'a str, conditions: &'a [Condition], consistency: Consistency) -> Self {
        Self {
            kind,
            conditions,
            order: None,
            references: &[],
            totals: [&[]; 4],
            is_for_totals: false,
            cursor: None,
            through: None,
            consistency,
            is_live: false,
            interest: None,
            sharing: None,
        }
    }

    /// Checks the bounds, and the spelling of the kind and the fields.
    pub(super) fn checked(self) -> Result<Self, Problem> {
        check_kind(self.kind)?;
        if self.conditions.len() > CONDITIONS_MAX {
            return Err(Problem::invalid(format!("a request may have at most {CONDITIONS_MAX} conditions")));
        }
        for field in self.fields() {
            check_field(field).map_err(|error| match field.contains([':', ',']) {
                true => Problem::invalid(error.to_string()).with_hint(SEPARATOR_HINT),
                false => Problem::invalid(error.to_string()),
            })?;
        }
        check_count(distinct(self.fields()).len())?;
        check_lists(self.conditions)?;
        for (name, fields) in TOTALS.into_iter().zip(self.totals) {
            if distinct(fields.iter().map(String::as_str)).len() < fields.len() {
                return Err(Problem::invalid(format!("{name} names a field twice; remove one")));
            }
        }
        Ok(self)
    }

    /// The root of the family that the request names, so that it is likely to ask only one shard. It takes no catalog to tell.
    pub(super) fn family(&self) -> Option<key::EntityKey> {
        key::parent_kind(self.kind)?;
        let fixes_id = |it: &&Condition| it.operator == Operator::Eq && (it.field == TENANT || it.field == PARENT);
        let value = &self.conditions.iter().find(fixes_id)?.value;
        let id = serde_json::from_str::<String>(value).unwrap_or_else(|_| value.clone());
        key::EntityKey::new(key::root_kind(self.kind), id.split('/').next()?).ok()
    }

    /// The conditions with typed values, narrowed to the caller's tenant, and the result of [`Scope::narrow`].
    fn typed_conditions(
        &self,
        catalog: &Catalog,
        scope: &Scope,
    ) -> Result<(Vec<wire::Condition>, Option<&'static str>), Problem> {
        let find = |field: &str| catalog.field(field).map_err(|error| Problem::invalid(error.to_string()));
        let mut conditions = Vec::with_capacity(self.conditions.len());
        for condition in self.conditions {
            let field = find(&condition.field)?;
            for Condition { operator, value, .. } in condition.alternatives()? {
                conditions.push(field.parse_condition(operator, &value).map_err(Problem::invalid)?);
            }
        }
        for field in self.fields().skip(self.conditions.len()) {
            let found = find(field)?;
            if !found.types.number && !found.is_decimal() && self.totals[1].iter().any(|summed| summed == field) {
                return Err(Problem::invalid(format!("sum needs a field with numbers, and {field:?} has none")));
            }
        }
        let first = scope.narrow(self.kind, &mut conditions)?;
        Ok((conditions, first))
    }

    fn needs<'b>(
        &'b self,
        catalog: &Catalog,
        conditions: &'b [wire::Condition],
        first: Option<&'static str>,
    ) -> Result<Needs<'b>, Problem> {
        let confining: Option<&str> = first;
        let fields = distinct(confining.into_iter().chain(self.fields()));
        check_count(fields.len())?;
        let arrays: Vec<_> = fields.iter().copied().filter(|field| catalog.is_array(field)).collect();
        check_equalities(conditions, &arrays, catalog)?;
        let group = self.is_for_totals.then_some(self.totals[0]);
        let mut needs = Needs { conditions, order: None, fields, arrays, group, totals: self.totals, first };
        needs.order = self.order.filter(|field| !needs.is_fixed(field));
        Ok(needs)
    }

    /// The index to declare for this request.
    pub(super) fn advice(&self, catalog: &Catalog, scope: &Scope) -> Result<Advice, Problem> {
        let (conditions, first) = self.typed_conditions(catalog, scope)?;
        let needs = self.needs(catalog, &conditions, first)?;
        let index = needs.ideal(self.references)?;
        let no_index = no_index(self.kind, &index, first, catalog);
        Ok(Advice { index, conditions, no_index })
    }

    pub(super) fn plan<'b>(&self, catalog: &'b Catalog, scope: &Scope) -> Result<Plan<'b>, Problem> {
        let (conditions, first) = self.typed_conditions(catalog, scope)?;
        let needs = self.needs(catalog, &conditions, first)?;
        let mut fitting: Vec<_> = catalog.indexes.iter().filter(|(index, _)| needs.are_met_by(index)).collect();
        // The index of another array has any number of rows for an entity.
        let may_sort = |field: &String| !catalog.is_array(field) || needs.may_sort_by(field);
        fitting.retain(|(index, _)| index.on.iter().all(may_sort));
        if fitting.is_empty() {
            return Err(no_index(self.kind, &needs.ideal(self.references)?, first, catalog));
        }
        // A cursor is a position in one order of rows, which a better index must not change between two pages.
        let has = |index, cursor: &Cursor| catalog.layout(index).is_some_and(|layout| cursor.key_in(layout).is_some());
        fitting.retain(|(index, _)| self.cursor.iter().chain(&self.through).all(|cursor| has(index, cursor)));
        if fitting.is_empty() {
            return Err(Problem::invalid(
                "the index of this cursor is no longer declared, or this caller may not use it; start again without a cursor",
            ));
        }
        // The sort is stable and the catalog is sorted, so all gateways choose alike.
        fitting.sort_by_key(|(index, is_ready)| (!is_ready, Reverse(needs.narrowing(index)), index.fields().count()));
        let indexes = fitting.into_iter().map(|(index, _)| index).collect();
        Ok(Plan { conditions, indexes, includes: None, catalog })
    }

    /// The fields of the conditions, followed by all others.
    pub(super) fn fields(&self) -> impl Iterator<Item = &'a str> + use<'a> {
        let others = self.totals.into_iter().flatten().chain(self.references).map(String::as_str);
        self.conditions.iter().map(|condition| condition.field.as_str()).chain(self.order).chain(others)
    }
}

impl Needs<'_> {
    fn is_fixed(&self, field: &str) -> bool {
        self.conditions.iter().any(|condition| condition.field == field && condition.operator == Operator::Eq)
    }

    /// Returns whether a condition other than `eq` confines the field to ranges.
    fn is_ranged(&self, field: &str) -> bool {
        let is_range = |operator: Operator| !matches!(operator, Operator::Eq | Operator::Ne) && !operator.finds_words();
        self.conditions.iter().any(|condition| condition.field == field && is_range(condition.operator))
    }

    fn are_met_by(&self, index: &Definition) -> bool {
        let sorted_by = index.on.iter().find(|field| !self.is_fixed(field));
        self.fields.iter().all(|field| index.position(field).is_some())
            && self.order.is_none_or(|order| sorted_by.is_some_and(|field| field == order))
            && self.first.is_none_or(|first| index.on.first().is_some_and(|field| field == first))
            && !index.with.iter().any(|field| self.arrays.contains(&field.as_str()) && self.is_totalled(field))
    }

    fn is_totalled(&self, field: &str) -> bool {
        self.totals.iter().any(|fields| fields.iter().any(|totalled| totalled == field))
    }

    /// Returns whether an index may have this array field in `on`.
    fn may_sort_by(&self, array: &str) -> bool {
        self.arrays.contains(&array) && arrays::check(&[array], self.conditions, self.group).is_ok()
    }

    /// The number of leading fields that are fixed, and whether the next one is confined. Nodes read only that range.
    fn narrowing(&self, index: &Definition) -> (usize, bool) {
        let fixed = index.on.iter().take_while(|field| self.is_fixed(field)).count();
        (fixed, index.on.get(fixed).is_some_and(|field| self.is_ranged(field)))
    }

    /// The index that serves the request best. An array that it only names among the `references` goes into `with`.
    fn ideal(&self, references: &[String]) -> Result<Definition, Problem> {
        let is_only_included = |field: &&str| {
            references.iter().any(|included| included == field)
                && self.order != Some(*field)
                && self.conditions.iter().all(|condition| condition.field != *field)
        };
        let tested: Vec<_> = self.arrays.iter().copied().filter(|field| !is_only_included(field)).collect();
        let array = arrays::check(&tested, self.conditions, self.group)?;
        let (mut on, mut with): (Vec<&str>, Vec<&str>) = self.fields.iter().partition(|field| self.is_fixed(field));
        let next = self.order.or_else(|| with.iter().copied().find(|field| self.is_ranged(field)));
        on.extend(next);
        on.extend(array.filter(|array| !on.contains(array)));
        if on.is_empty() {
            // An index needs a field to sort by. A plain count names none, and the tenant is one that never changes.
            on.push(with.iter().copied().find(|field| !self.arrays.contains(field)).unwrap_or(TENANT));
        }
        with.retain(|field| !on.contains(field));
        Ok(Definition::new(&on, &with))
    }
}

/// `first` is as in [`Needs`].
fn no_index(kind: &str, ideal: &Definition, first: Option<&str>, catalog: &Catalog) -> Problem {
    let Definition { on, with } = ideal;
    let (mut toml, mut rust) = (format!("[[indexes]]\nkind = {kind:?}\non = {on:?}"), format!("Index::on(&{on:?})"));
    let mut script = format!("on: {on:?}");
    if !with.is_empty() {
        (toml, rust) = (format!("{toml}\nwith = {with:?}"), format!("{rust}.with(&{with:?})"));
        script = format!("{script}, with: {with:?}");
    }
    let why =
        first.map(|first| format!(", and begins with {first} as it must for a caller that may read only some ids"));
    let why = why.unwrap_or_default();
    let room = match catalog.indexes.len() {
        ..INDEXES_MAX => String::new(),
        _ => format!(" The kind has the maximum of {INDEXES_MAX} indexes, so remove one first."),
    };
    let detail = format!(
        "no index of {kind} fits this request{why}.{room} Add this to the configuration of all nodes (for the program berth, as [[node.indexes]]):\n{toml}\nOr add it to the \
        kind: in TypeScript to `indexes`, as {{ {script} }}, and in Rust to INDEXES, as {rust}"
    );
    Problem::new(Code::NoIndex, detail)
}

/// The different fields, in the order of their first appearance. It stops at one more than an index can have.
fn distinct<'a>(fields: impl Iterator<Item = &'a str>) -> Vec<&'a str> {
    let mut distinct = Vec::new();
    for field in fields {
        if distinct.len() <= FIELDS_MAX && !distinct.contains(&field) {
            distinct.push(field);
        }
    }
    distinct
}

/// Refuses two `eq` that no entity can meet. Their author means either value. One of the `arrays` may have both.
fn check_equalities(conditions: &[wire::Condition], arrays: &[&str], catalog: &Catalog) -> Result<(), Problem> {
    let equalities =
        || conditions.iter().filter(|it| it.operator == Operator::Eq && !arrays.contains(&it.field.as_str()));
    let differ = |one: &wire::Condition, other: &wire::Condition| {
        let collation = || catalog.field(&one.field).ok()?.collation();
        one.value != other.value && collation().is_none_or(|it| it.condition(one) != it.condition(other))
    };
    match equalities().find(|one| equalities().any(|other| one.field == other.field && differ(one, other))) {
        Some(wire::Condition { field, .. }) => Err(Problem::invalid(format!(
            "the field {field:?} has two eq conditions with different values, which nothing can match, because all conditions \
            must hold; use {field}:in:[…] to match either"
        ))),
        None => Ok(()),
    }
}

/// Refuses malformed lists of `in`, and two for one field, which nodes would take for one.
fn check_lists(conditions: &[Condition]) -> Result<(), Problem> {
    let lists = || conditions.iter().filter(|condition| condition.operator == Operator::In);
    for list in lists() {
        list.alternatives()?;
        if lists().filter(|other| other.field == list.field).count() > 1 {
            return Err(Problem::invalid(format!(
                "the field {:?} has two in conditions; put the values into one",
                list.field
            )));
        }
    }
    Ok(())
}

fn check_count(fields: usize) -> Result<(), Problem> {
    match fields {
        ..=FIELDS_MAX => Ok(()),
        _ => Err(Problem::invalid(format!("a request may use at most {FIELDS_MAX} different fields, as an index may"))),
    }
}
