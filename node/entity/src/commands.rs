//! Parses the commands of a kind, and checks them against their schemas. Ordinary and replicated kinds share it.

use std::collections::BTreeMap;
use std::marker::PhantomData;

use serde::de::DeserializeOwned;
use serde_json::Value;

use berth_types::schema::Schema;

use super::aliases::listed;
use super::aliases::survey::{Survey, is_declared};
use super::erased::{Command, CommandError, DETAIL_BYTES_MAX, contain};
use super::json::{self, shorten};
use super::numbers;
use super::script::interned;
use super::variant::{self, UnitContent};
use super::violations::{BodySchema, UNKNOWN_FIELD, VIOLATIONS_MAX, Violation, has_member};

/// Limit on the work of finding the aliases in one body.
const SURVEYED_BYTES_MAX: usize = 32 * 1024 * 1024;

/// The constants of a kind that concern its commands.
#[derive(Clone, Copy)]
pub(super) struct Rules {
    pub(super) kind: &'static str,
    pub(super) internal: &'static [&'static str],
}

/// The treatment of the fields that a command's types skip.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum UnknownFields {
    /// For a message that is under way. It may be older than the release, or come from a topic with other subscribers.
    Ignored,
    Refused,
}

/// The parser for commands of the type `C`.
pub(super) struct Commands<C> {
    rules: Rules,
    /// Schema of each command's body, ordered by name.
    pub(super) schemas: Vec<(String, BodySchema)>,
    /// The same names, in a form that each parsed command can carry without a copy.
    names: Vec<&'static str>,
    /// The declared name for each alias of a command.
    aliases: BTreeMap<&'static str, &'static str>,
    /// The commands whose bodies are checked before they are parsed, because serde would take too long to refuse them.
    checked_first: Vec<String>,
    /// The commands whose types may skip a field. Internal ones are left out, because Berth adds fields that they need not read.
    tolerant: Vec<String>,
    command: PhantomData<C>,
}

impl<C: DeserializeOwned + Send + Sync + 'static> Commands<C> {
    pub(super) fn new(rules: Rules, schemas: Vec<(String, BodySchema)>) -> Self {
        let checked_first = schemas.iter().filter(|(_, schema)| schema.has_branching_recursion());
        let checked_first = checked_first.map(|(name, _)| name.clone()).collect();
        let tolerant = schemas
            .iter()
            .filter(|(name, body)| !rules.internal.contains(&name.as_str()) && has_open_object(&body.schema));
        let tolerant = tolerant.map(|(name, _)| name.clone()).collect();
        let names: Vec<_> = schemas.iter().map(|(name, _)| interned::text(name)).collect();
        let aliases = listed::variants::<C>(&names);
        Self { rules, schemas, names, aliases, checked_first, tolerant, command: PhantomData }
    }

    pub(super) fn without_alias<'a>(&self, command: &'a str) -> &'a str {
        self.aliases.get(command).copied().unwrap_or(command)
    }

    pub(super) fn declared(&self, command: &str) -> Option<&'static str> {
        let command = self.without_alias(command);
        self.names.iter().copied().find(|name| *name == command)
    }

    pub(super) fn decode(&self, command: &str, body: &[u8], unknown: UnknownFields) -> Result<Command, CommandError> {
        let command = self.without_alias(command);
        let Some((name, (_, schema))) = self.names.iter().zip(&self.schemas).find(|(name, _)| **name == command) else {
            return Err(self.unknown_command());
        };
        Ok(schema.decode_by_value(body, |body| self.decode_as_spelled(command, schema, body, unknown))?.named(name))
    }

    fn decode_as_spelled(
        &self,
        command: &str,
        schema: &BodySchema,
        body: &[u8],
        unknown: UnknownFields,
    ) -> Result<Command, CommandError> {
        let unreadable =
            |error: json::Error| CommandError::Invalid { detail: error.to_string(), violations: Vec::new() };
        let arguments = json::arguments(body).map_err(unreadable)?;
        let is_checked_first = self.checked_first.iter().any(|name| name == command);
        if is_checked_first {
            check_unparsed(schema, arguments)?;
        }
        let mut respelled = None::<String>;
        let read = match self.read(command, arguments)? {
            Ok(read) => read,
            Err(variant::Error::UnknownVariant) => return Err(self.unknown_command()),
            Err(error) if is_malformed(&error) => return Err(CommandError::invalid(&error.to_string(), Vec::new())),
            Err(error) => match json::with_whole_numbers(arguments) {
                None => return Err(self.invalid(command, arguments, schema, &error)),
                Some(arguments) => {
                    let arguments: &str = respelled.insert(arguments);
                    self.read(command, arguments)?.map_err(|error| self.invalid(command, arguments, schema, &error))?
                }
            },
        };

        let parsed = respelled.as_deref().unwrap_or(arguments);
        // A command that is checked first has no aliases, so its slow parser need not be tried.
        let reads = |json: &str| is_checked_first || matches!(self.read(command, json), Ok(Ok(_)));
        if schema.is_stricter_than_types && !is_checked_first {
            check_parsed(schema, parsed, &reads)?;
        }
        if unknown == UnknownFields::Refused && self.tolerant.iter().any(|name| name == command) {
            check_fields(&schema.schema, parsed, &reads)?;
        }

        // An internal command may bring the result of a call, which nobody could send again in another form.
        if !self.rules.internal.contains(&command)
            && let Some(pointer) = numbers::altered(arguments, &schema.schema)
        {
            let detail = "the number has more digits than are kept; send it as a string";
            let violations = vec![Violation::new(&pointer, detail.to_owned())];
            return Err(CommandError::invalid(&format!("{detail} (at '{pointer}')"), violations));
        }
        Ok(Command::new(read))
    }

    fn unknown_command(&self) -> CommandError {
        let names = self.schemas.iter().map(|(name, _)| name.as_str());
        let names: Vec<&str> = names.filter(|name| !self.rules.internal.contains(name)).collect();
        CommandError::Unknown(format!(
            "there is no such command; the commands of kind {} are: {}",
            self.rules.kind,
            names.join(", ")
        ))
    }

    fn read(&self, command: &str, arguments: &str) -> Result<Result<C, variant::Error>, CommandError> {
        let read = || variant::read::<C>(command, arguments, UnitContent::Empty);
        contain(self.rules.kind, "reading a command", read).map_err(CommandError::Failed)
    }

    /// Builds the error for a body that the types refuse: with every violation of the schema, or else the place where parsing
    /// stopped.
    fn invalid(&self, command: &str, arguments: &str, schema: &BodySchema, error: &variant::Error) -> CommandError {
        let mut violations = schema.violations(arguments);
        if violations.is_empty() && !is_malformed(error) {
            let stop = || variant::stop::<C>(command, arguments, UnitContent::Empty);
            let stop = contain(self.rules.kind, "reading a command", stop).unwrap_or_default();
            violations.extend(stop.map(|(pointer, error)| Violation::new(&pointer, error.to_string())));
        }
        CommandError::invalid(&error.to_string(), violations)
    }
}

impl CommandError {
    pub(super) fn invalid(detail: &str, violations: Vec<Violation>) -> Self {
        Self::Invalid { detail: shorten(format!("the body is invalid: {detail}"), DETAIL_BYTES_MAX), violations }
    }
}

/// Checks arguments that the types have read against the schema, with declared names in the place of aliases.
fn check_parsed(schema: &BodySchema, arguments: &str, reads: &dyn Fn(&str) -> bool) -> Result<(), CommandError> {
    let value =
        serde_json::from_str(arguments).map_err(|error| CommandError::invalid(&error.to_string(), Vec::new()))?;
    let violations = schema.check(&value, arguments);
    if violations.is_empty() && is_declared(Schema::new(&schema.schema), &value) {
        return Ok(());
    }

    match Survey::new(&schema.schema, arguments, reads, SURVEYED_BYTES_MAX) {
        Some(survey) if survey.has_aliases() => survey.readings().try_for_each(|it| refuse_any(schema.violations(&it))),
        None if violations.is_empty() => Err(too_many_names()),
        _ => refuse_any(violations),
    }
}

/// Refuses arguments that the types have read if they have skipped a field.
fn check_fields(schema: &Value, arguments: &str, reads: &dyn Fn(&str) -> bool) -> Result<(), CommandError> {
    if serde_json::from_str(arguments).is_ok_and(|value| is_declared(Schema::new(schema), &value)) {
        return Ok(());
    }

    let survey = Survey::new(schema, arguments, reads, SURVEYED_BYTES_MAX);
    let skipped = survey.and_then(|survey| survey.skipped_members(VIOLATIONS_MAX)).ok_or_else(too_many_names)?;
    let violation = |pointer: &String| Violation::new(pointer, UNKNOWN_FIELD.to_owned());
    refuse_any(skipped.iter().map(violation).collect())
}

/// True if some object of the schema says nothing about undeclared members, as that of a struct without `deny_unknown_fields`.
fn has_open_object(schema: &Value) -> bool {
    let is_open = |schema: &Value| {
        let is_closed = ["additionalProperties", "unevaluatedProperties"].iter().any(|it| schema.get(it).is_some());
        !is_closed && Schema::new(schema).has_type("object")
    };
    is_open(schema)
        || has_member(schema, &|_, member| {
            is_open(member) || member.as_array().is_some_and(|all| all.iter().any(is_open))
        })
}

fn too_many_names() -> CommandError {
    CommandError::invalid(
        "it has too many aliases or unknown fields; use the names of the command's schema",
        Vec::new(),
    )
}

/// Refuses arguments that violate the schema, and those in which the types would read something that the schema has not seen.
fn check_unparsed(schema: &BodySchema, arguments: &str) -> Result<(), CommandError> {
    let value =
        serde_json::from_str(arguments).map_err(|error| CommandError::invalid(&error.to_string(), Vec::new()))?;
    if json::repeats_a_name(arguments, &value) {
        return refuse_any(vec![Violation::new("", "an object has two fields of the same name".to_owned())]);
    }
    refuse_any(schema.check(&value, arguments))
}

fn refuse_any(violations: Vec<Violation>) -> Result<(), CommandError> {
    let Some(first) = violations.first() else { return Ok(()) };
    Err(CommandError::invalid(&format!("{} at '{}'", first.detail, first.pointer), violations))
}

/// True if the arguments are not well-formed JSON.
fn is_malformed(error: &variant::Error) -> bool {
    matches!(error, variant::Error::Content(error) if error.is_syntax() || error.is_eof())
}
