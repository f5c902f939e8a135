//! A kind's access rules and shown fields, checked against its schemas and prepared for use. They work on JSON and run none of
//! the kind's code.

mod additions;
mod audience;
mod cache;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
pub(crate) mod members;
mod parts;
mod query;
mod rollups;
mod rule;
mod schema;
mod shape;
mod shown;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use bytes::Bytes;
use serde_json::{Value, json};

use berth_types::access::{Additions, HIDDEN, SHOWN_KEYWORD};
use berth_types::field_path::FieldPath;
use berth_types::index;
use berth_types::schema::{Forms, Schema};

pub use additions::Addition;
pub(crate) use additions::Earlier;
pub use audience::{Audience, Range, Standing};
pub use query::members_digest;
pub(crate) use rule::ancestor_field;
pub(crate) use schema::shown_path;
pub(crate) use shown::Names;
pub use shown::Shown;

use super::allow::{Action, Allow};
use additions::AddingRules;
use rule::{Condition, Membership, Rule};
use shape::Shape;

pub const FORBIDDEN_DETAIL: &str = "no access rule of the kind allows this caller to do that with this entity";
/// Code of the rejection for a command to a deleted entity whose id [cannot be reused](Access::retires_ids).
pub const RETIRED: &str = "id-retired";
pub const RETIRED_DETAIL: &str = "the entity was deleted or has expired, and this kind does not reuse ids until they are \
     forgotten; use another id or, unless it has expired, ask an operator to run berth undelete. \
     Erasing the entity frees its id, but destroys its data for good, also in backups";

/// The declarations of one kind.
#[derive(Clone, Copy, Debug)]
pub struct Declared<'a> {
    pub rules: &'a [Allow],
    pub shown_state: &'a [&'a str],
    pub shown_events: &'a [&'a str],
    pub shown_past: bool,
}

/// What callers with the role `use` may do and see in one kind. The default allows nothing.
#[derive(Debug, Default)]
pub struct Access {
    runners: BTreeMap<&'static str, Audience>,
    readers: Audience,
    deleters: Audience,
    signallers: Audience,
    /// The fields and events that every reader sees.
    names: Names,
    shown: Shown,
    adding: AddingRules,
    shows_past: bool,
    /// Set for a script kind, whose stored states and events keep the state version of the code that wrote them.
    state_version: Option<u32>,
    /// Each entry holds from its state version up to the next entry's.
    earlier: BTreeMap<u32, Shown>,
    nothing: Shown,
    description: Bytes,
    query_schema: String,
    /// The fields of read rules as indexes name them. Those that are maps cannot be indexed, and are left out.
    own_fields: Vec<String>,
}

/// Reasons why the declarations do not fit the kind.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("its ACCESS names '{name}', which is no command that clients may run; write one of these: {known}")]
    Command { name: String, known: String },
    #[error("its ACCESS has an Allow::run without commands; name some, or remove the rule")]
    NoCommands,
    #[error("its ACCESS uses New for reading or deleting, but a new entity has nothing to read or delete")]
    New,
    #[error("its ACCESS uses New in an Allow::signal, but only an entity that exists has members")]
    NewSignal,
    #[error(
        "its ACCESS has an Allow::signal, but the kind declares neither presence nor broadcasts; add one, or remove the rule"
    )]
    NoSignals,
    #[error("its ACCESS has a rule without conditions; add one")]
    NoConditions,
    #[error("its ACCESS uses New together with a field of the entity's own state, but a new entity has no state yet")]
    NewWithState,
    #[error(
        "its ACCESS names '{0}', which is no field of an ancestor; write @, the ancestor's kind, a dot and the field"
    )]
    Ancestor(String),
    #[error("its ACCESS names '{name}', which is no field of that ancestor's state; the state has: {known}")]
    AncestorField { name: String, known: String },
    #[error(
        "its ACCESS names '{0}', which has another meaning in that ancestor's state; add the ancestor's kind first"
    )]
    AncestorOrder(String),
    #[error("its {place} names '{name}', which is no field of the state's JSON; the state has: {known}")]
    Field { place: &'static str, name: String, known: String },
    #[error("its ACCESS has In(\"{0}\"), but that field is not a text, an array of texts or a map")]
    Members(String),
    #[error("its {place} names '{name}', which is no event type; write one of these: {known}")]
    Event { place: &'static str, name: String, known: String },
    #[error("its ACCESS has a rule that shows fields or events, but is no Allow::read; only those can show more")]
    NoRead,
    #[error("its ACCESS has more than {} rules that show fields or events; remove some", Additions::RULES_MAX)]
    TooManyAdditions,
    #[error("its {place} shows '{name}', which has a recursive type; show a type that does not contain itself")]
    Recursive { place: &'static str, name: String },
}

impl Access {
    /// Checks the declarations against the kind's [description](crate::erased::Kind::description). Returns `None` for a kind
    /// without rules.
    pub fn new(declared: Declared<'_>, description: &Value) -> Result<Option<Self>, Error> {
        Self::with_ancestors(declared, description, &|_| None)
    }

    /// Like [`Self::new`]. `state_of` returns the schema of a kind's state, if that kind is known already.
    pub(crate) fn with_ancestors<'a>(
        declared: Declared<'_>,
        description: &'a Value,
        state_of: &dyn Fn(&str) -> Option<&'a Value>,
    ) -> Result<Option<Self>, Error> {
        let Declared { rules: allowed, shown_state, shown_events, shown_past } = declared;
        let kind = description["kind"].as_str().unwrap_or_default();
        let state = &description["state"];
        let resolve = |ancestor: Option<&str>, spelling: &str| match ancestor.map_or(Some(state), state_of) {
            Some(state) => members_path(state, spelling),
            None => FieldPath::parse(spelling).ending_in_elements(false),
        };
        let rules: Vec<_> = allowed.iter().map(|allow| (allow.action, Rule::new(kind, allow.who, &resolve))).collect();
        rules.iter().try_for_each(|(action, rule)| check_rule(*action, rule, description))?;
        let names = checked_names(("SHOWN_STATE", shown_state), ("SHOWN_EVENTS", shown_events), description)?;
        let shown = Shown::new(&names, description)?;
        let adding = allowed.iter().zip(&rules).filter(|(allow, _)| allow.has_additions());
        let additions: Vec<_> =
            adding.map(|(allow, (_, rule))| addition(allow, rule, description)).collect::<Result<_, _>>()?;
        if additions.len() > Additions::RULES_MAX {
            return Err(Error::TooManyAdditions);
        }
        if rules.is_empty() {
            return Ok(None);
        }
        let of = |applies: &dyn Fn(Action) -> bool, may_create| {
            Audience::new(rules.iter().filter(|(action, _)| applies(*action)).map(|(_, rule)| rule.clone()), may_create)
        };
        let of_command = |name| of(&|action| matches!(action, Action::Run(names) if names.contains(&name)), true);
        let named = rules.iter().flat_map(|(action, _)| if let Action::Run(names) = *action { names } else { &[] });
        let runners: BTreeMap<_, _> = named.map(|name| (*name, of_command(*name))).collect();
        let (readers, deleters) =
            (of(&|action| action == Action::Read, false), of(&|action| action == Action::Delete, false));

        let described = described(description, &names, &additions, |name| runners.contains_key(name));
        Ok(Some(Self {
            query_schema: query_schema(state, &names, &additions, &readers).to_string(),
            description: described.to_string().into(),
            own_fields: readers.member_fields().flat_map(|path| indexable(state, path)).collect(),
            runners,
            readers,
            deleters,
            signallers: of(&|action| action == Action::Signal, false),
            names,
            shown,
            adding: AddingRules::new(additions, description),
            shows_past: shown_past,
            ..Self::default()
        }))
    }

    /// Makes these the rules of a script kind. Of an earlier state version, users see only what `earlier` shows too.
    pub(crate) fn of_version(
        mut self,
        state_version: u32,
        earlier: Earlier,
        description: &Value,
    ) -> Result<Self, Error> {
        let shown = |(version, names): (&u32, _)| Ok((*version, Shown::new(&self.names.common(names), description)?));
        self.earlier = earlier.shown.iter().map(shown).collect::<Result<_, Error>>()?;
        self.adding.earlier = earlier;
        Ok(Self { state_version: Some(state_version), ..self })
    }

    /// The kind and the path of each field of an ancestor that any rule names.
    pub fn ancestor_fields(&self) -> impl Iterator<Item = (&'static str, &'static FieldPath)> {
        self.audiences().flat_map(Audience::ancestor_fields)
    }

    fn audiences(&self) -> impl Iterator<Item = &Audience> {
        self.runners.values().chain([&self.readers, &self.deleters, &self.signallers])
    }

    /// Checks the conditions on ancestors. `state_of` returns the schema of a kind's state.
    pub(crate) fn check_ancestors<'a>(&self, state_of: impl Fn(&str) -> Option<&'a Value>) -> Result<(), Error> {
        for membership in self.audiences().flat_map(Audience::memberships) {
            let Some(state) = membership.ancestor.and_then(&state_of) else { continue };
            if members_path(state, membership.spelling) != *membership.path {
                return Err(Error::AncestorOrder(membership.field()));
            }
            if !schema::has(state, &schema::names_of(membership.path)) {
                return Err(Error::AncestorField { name: membership.field(), known: fields_in(state) });
            }
            check_members(membership, state)?;
        }
        Ok(())
    }

    /// The users who may run this command.
    pub fn runners(&self, command: &str) -> Audience {
        self.runners.get(command).cloned().unwrap_or_default()
    }

    pub fn readers(&self) -> &Audience {
        &self.readers
    }

    pub fn deleters(&self) -> &Audience {
        &self.deleters
    }

    /// The users who may set a presence and send broadcasts, if they may also read.
    pub fn signallers(&self) -> &Audience {
        &self.signallers
    }

    /// True if nobody may write to a deleted entity. Its history continues, so new members would read the old events.
    pub fn retires_ids(&self) -> bool {
        self.readers.named_fields().next().is_some()
    }

    /// The kind's description with only the commands, fields and events that the declarations name, and the event [`HIDDEN`].
    /// The fields that rules add are optional in it.
    pub fn description(&self) -> &Bytes {
        &self.description
    }

    /// The JSON Schema of the fields that some users may name in queries. See also [`SHOWN_KEYWORD`].
    pub fn query_schema(&self) -> &str {
        &self.query_schema
    }

    /// The fields that every reader sees, each as names that are joined by dots.
    pub fn shown_fields(&self) -> &[String] {
        &self.names.state
    }

    /// The state version of a script kind. `None` for a kind in Rust.
    pub fn state_version(&self) -> Option<u32> {
        self.state_version
    }

    /// The parts that every reader sees of a state or an event with this [state version](crate::erased::State::script_version). That is nothing
    /// if the version is unknown. It does not matter for a kind in Rust, whose present code computes all states.
    pub fn shown_at(&self, state_version: Option<u32>) -> &Shown {
        match (self.state_version, state_version) {
            (None, _) => &self.shown,
            (Some(own), Some(version)) if version == own => &self.shown,
            (Some(own), Some(version)) if version < own => {
                self.earlier.range(..=version).next_back().map_or(&self.nothing, |(_, shown)| shown)
            }
            (Some(_), _) => &self.nothing,
        }
    }

    /// True if readers may see other states than the present one.
    pub fn shows_past(&self) -> bool {
        self.shows_past
    }
}

fn check_rule(action: Action, rule: &Rule, description: &Value) -> Result<(), Error> {
    match action {
        _ if rule.0.is_empty() => return Err(Error::NoConditions),
        Action::Run([]) => return Err(Error::NoCommands),
        Action::Run(names) => {
            let commands = &description["commands"];
            if let Some(name) = names.iter().find(|name| commands.get(**name).is_none()) {
                return Err(Error::Command { name: (*name).to_owned(), known: names_in(commands) });
            }
        }
        Action::Read | Action::Delete if rule.has(Condition::New) => return Err(Error::New),
        Action::Signal if rule.has(Condition::New) => return Err(Error::NewSignal),
        Action::Signal if description.get("presence").or(description.get("broadcasts")).is_none() => {
            return Err(Error::NoSignals);
        }
        Action::Read | Action::Delete | Action::Signal => {}
    }
    let state = &description["state"];
    for own in rule.memberships().filter(|membership| membership.ancestor.is_none()) {
        // A state that is a map has every field, so on a child a misspelt ancestor would pass.
        let is_child = description["kind"].as_str().is_some_and(|kind| kind.contains('.'));
        if own.spelling.starts_with('@') && (is_child || !schema::has(state, &schema::names_of(own.path))) {
            return Err(Error::Ancestor(own.field()));
        }
        check_members(own, state)?;
        if rule.has(Condition::New) {
            return Err(Error::NewWithState);
        }
    }
    Ok(())
}

/// Each list comes with the name of the declaration that has it.
fn checked_names(
    (place_of_fields, fields): (&'static str, &[&str]),
    (place_of_events, events): (&'static str, &[&str]),
    description: &Value,
) -> Result<Names, Error> {
    let state = &description["state"];
    let names = Names {
        state: fields.iter().map(|spelling| shown_path(state, spelling)).collect(),
        events: events.iter().map(|name| (*name).to_owned()).collect(),
    };
    names.state.iter().try_for_each(|path| field_shape(place_of_fields, path, state).map(drop))?;
    events.iter().try_for_each(|name| event_shape(place_of_events, name, description).map(drop))?;
    Ok(names)
}

fn addition(allow: &Allow, rule: &Rule, description: &Value) -> Result<Addition, Error> {
    if allow.action != Action::Read {
        return Err(Error::NoRead);
    }
    let names = checked_names(("ACCESS", allow.state), ("ACCESS", allow.events), description)?;
    Ok(Addition { who: allow.who, users: Audience::new(std::iter::once(rule.clone()), false), names })
}

fn check_members(membership: Membership, state: &Value) -> Result<(), Error> {
    if can_hold_members(state, membership.path)? { Ok(()) } else { Err(Error::Members(membership.field())) }
}

fn can_hold_members(state: &Value, path: &FieldPath) -> Result<bool, Error> {
    Ok(field_shape("ACCESS", &schema::names_of(path), state)?.has_members_at(path))
}

/// The path of a rule's field, in any spelling. The literal reading comes first, because release 0.3.0 knew no other, and its
/// rules must not come to allow more users.
fn members_path(state: &Value, spelling: &str) -> FieldPath {
    let (literal, forms) = (FieldPath::literal(spelling), Forms::new(state));
    let completed = forms.complete(spelling);
    let is_literal = can_hold_members(state, &literal).unwrap_or(false) || forms.at(&completed).is_empty();
    if is_literal { literal } else { completed.ending_in_elements(false) }
}

/// The spellings with which an index can have the principals in a rule's field.
fn indexable(state: &Value, path: &FieldPath) -> impl Iterator<Item = String> {
    let is_canonical = |field: &String| Schema::new(state).field(field).is_ok_and(|found| found.path.as_str() == field);
    let all = [path.to_string(), format!("{path}[]")];
    all.into_iter().filter(move |field| index::check_field(field).is_ok() && is_canonical(field))
}

/// See [`Access::query_schema`].
fn query_schema(state: &Value, shown: &Names, additions: &[Addition], readers: &Audience) -> Value {
    let added: Vec<&String> = additions.iter().flat_map(Addition::state).collect();
    let named: Vec<String> = readers.named_fields().map(schema::names_of).collect();
    let queried = shown.state.iter().chain(added.iter().copied()).chain(&named);
    let mut selected = schema::select(state, &queried.map(String::as_str).collect::<Vec<_>>());
    if let Some(keywords) = selected.as_object_mut().filter(|_| !added.is_empty()) {
        keywords.insert(SHOWN_KEYWORD.to_owned(), json!(shown.state));
    }
    selected
}

/// See [`Access::description`].
fn described(description: &Value, shown: &Names, additions: &[Addition], may_run: impl Fn(&str) -> bool) -> Value {
    let mut described = description.clone();
    if let Some(commands) = described["commands"].as_object_mut() {
        commands.retain(|name, _| may_run(name));
    }
    if let Some(Value::Array(erasing)) = described.get_mut("erasing") {
        erasing.retain(|name| name.as_str().is_some_and(&may_run));
    }
    let event = |name: &String| (name.clone(), Schema::new(&description["events"][name]).inlined().into_owned());
    described["events"] = shown.events.iter().chain(additions.iter().flat_map(Addition::events)).map(event).collect();
    // Even if all types are shown, a history may have one that this release does not know.
    described["events"][HIDDEN] = json!({ "description": "An event that this caller may not see.", "type": "object", "additionalProperties": false });
    let widened: Vec<Names> = additions.iter().map(|addition| shown.with([&addition.names])).collect();
    let groups: Vec<&[String]> = std::iter::once(shown).chain(&widened).map(|names| &names.state[..]).collect();
    described["state"] = schema::select_for_all(&description["state"], &groups);
    described
}

/// The shape of a state that has only this field.
fn field_shape(place: &'static str, field: &str, state: &Value) -> Result<Shape, Error> {
    let name = field.to_owned();
    if !schema::has(state, field) {
        return Err(Error::Field { place, name, known: fields_in(state) });
    }
    Shape::of(&schema::select(state, &[field])).ok_or(Error::Recursive { place, name })
}

fn event_shape(place: &'static str, event_type: &str, description: &Value) -> Result<Shape, Error> {
    let (name, events) = (event_type.to_owned(), &description["events"]);
    let Some(schema) = events.get(event_type) else {
        return Err(Error::Event { place, name, known: names_in(events) });
    };
    Shape::of(&Schema::new(schema).inlined()).ok_or(Error::Recursive { place, name })
}

fn names_in(object: &Value) -> String {
    object.as_object().into_iter().flatten().map(|(name, _)| name.as_str()).collect::<Vec<_>>().join(", ")
}

fn fields_in(state: &Value) -> String {
    Vec::from_iter(Forms::new(state).fields()).join(", ")
}
