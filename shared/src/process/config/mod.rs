//! Loads configuration: defaults, then a TOML file, then environment variables, each overriding the one before. A misspelt key
//! or variable is an error, and an invalid value is reported with its key, the value and what is allowed. Every crate has its
//! own configuration type, which implements [`Validate`].

mod app;
mod environment;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod names;
mod paths;
mod process;

use std::ffi::OsString;
use std::fmt;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use figment::error::Kind;
use figment::providers::{Format, Toml};
use figment::value::{Dict, Map, Value};
use figment::{Figment, Metadata, Profile, Provider};
use serde::Serialize;
use serde::de::DeserializeOwned;

pub use app::{AppTable, is_app_variable, load_app};
pub use berth_types::units::{ByteSize, Error as UnitError, HumanDuration};
pub(super) use environment::path_of;
pub use environment::{CLIENT_VARIABLES, is_client_variable};
use environment::{Target, Variable};
pub use names::{
    MACHINE_BYTES_MAX, address, addresses, check_dns_servers, dead_addresses, dns_servers, installation, is_loopback,
    machine, region, zone,
};
pub use paths::path;
pub use process::Environment;

/// The prefix of the environment variables of every Berth program.
pub const PREFIX: &str = "BERTH";

/// Checks that a type cannot express: ranges of numbers, and combinations of values.
pub trait Validate {
    /// Implementations use [`within`], [`allow`] and [`nested`], so that every error names the key.
    fn validate(&self) -> Result<(), Error>;
}

/// A configuration that cannot be used. Every message stands by itself and is meant for the author of the value.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot read the configuration file {}: {source}", path.display())]
    Read { path: PathBuf, source: std::io::Error },
    #[error("{origin} is not valid TOML: {detail}")]
    Syntax { origin: String, detail: String },
    #[error("{key}: {value} is not allowed; allowed are {allowed}{}", suffix(origin.as_deref()))]
    NotAllowed { key: String, value: String, allowed: String, origin: Option<String> },
    #[error("{key} is not a key of the configuration; known are {known}{}", suffix(origin.as_deref()))]
    UnknownKey { key: String, known: String, origin: Option<String> },
    #[error("{key} is missing in the configuration")]
    Missing { key: String },
    #[error("{variable} is not valid UTF-8")]
    NotUnicode { variable: String },
    #[error("{key}: {detail}{}", suffix(origin.as_deref()))]
    Other { key: String, detail: String, origin: Option<String> },
    #[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("; and "))]
    Several(Vec<Error>),
}

fn suffix(origin: Option<&str>) -> String {
    origin.map_or_else(String::new, |origin| format!(" (set in {origin})"))
}

/// Loads the defaults, then `file`, then environment variables, each overriding the one before. With the prefix `BERTH`, the
/// variable of the key `data_dir` is `BERTH_DATA_DIR`; two underscores separate a table from its key, as in
/// `BERTH_JOURNAL__CACHE_SIZE`. A list is written with commas or as TOML. Line breaks at the end of a value are ignored. An
/// empty variable unsets an optional key. Variables that Kubernetes sets for Services, and `BERTH_CONFIG`, are ignored; every
/// other one with the prefix must name a key.
///
/// A table that is empty by default takes any key. Keys inside a list of tables are left to `deny_unknown_fields`.
pub fn load<T>(file: Option<&Path>, prefix: &str) -> Result<T, Error>
where
    T: DeserializeOwned + Serialize + Default + Validate,
{
    let text = file.map(read_named).transpose()?;
    let text = text.as_ref().map(|(name, text)| (name.as_str(), text.as_str()));
    load_from(text, prefix, std::env::vars_os())
}

/// The name of a file for messages, and its text.
pub(super) fn read_named(path: &Path) -> Result<(String, String), Error> {
    paths::path("the configuration file", path)?;
    let text = read(path).map_err(|source| Error::Read { path: path.to_owned(), source })?;
    Ok((path.display().to_string(), text))
}

fn read(file: &Path) -> std::io::Result<String> {
    #[expect(clippy::disallowed_methods, reason = "read at the start, before there is anything to simulate")]
    let bytes = std::fs::read(file)?;
    Ok(crate::process::text::decode(&bytes).map_err(std::io::Error::other)?.into_owned())
}

/// Like [`load`], but takes the file's name and text and the environment as arguments.
pub fn load_from<T>(
    file: Option<(&str, &str)>,
    prefix: &str,
    environment: impl IntoIterator<Item = (OsString, OsString)>,
) -> Result<T, Error>
where
    T: DeserializeOwned + Serialize + Default + Validate,
{
    let defaults = table_of(&T::default())?;
    let file = file.map(|(name, text)| Ok((name, parse_file(name, text)?))).transpose()?;
    let (figment, config) = extract::<T>(&defaults, file, prefix, environment)?;
    let settings = figment.find_value("").map_err(|error| explain(&error, None))?.into_dict().unwrap_or_default();
    paths::check_table("", &settings).and_then(|()| config.validate()).map_err(|error| with_origin(error, &figment))?;
    Ok(config)
}

/// Merges the sources and reads them as `T`. Also returns the merged sources, which know where each key was set.
fn extract<T: DeserializeOwned + Validate>(
    defaults: &Dict,
    file: Option<(&str, Dict)>,
    prefix: &str,
    environment: impl IntoIterator<Item = (OsString, OsString)>,
) -> Result<(Figment, T), Error> {
    let mut base = Figment::from(Layer { name: DEFAULTS.to_owned(), table: defaults.clone() });
    if let Some((name, table)) = file {
        check_keys(defaults, &table, &mut Vec::new(), name)?;
        base = base.merge(Layer { name: name.to_owned(), table });
    }
    let mut variables = variables(defaults, prefix, environment)?;
    loop {
        let figment = variables.iter().fold(base.clone(), |figment, variable| figment.merge(layer_of(variable)));
        match read_as::<T>(&figment) {
            Ok(config) => return Ok((figment, config)),
            Err(error) if drop_reading(&mut variables, &error.path) => {}
            Err(error) => {
                let limits = limits_of::<T>(&figment, &error);
                let mut error = explain(&error, origin_at(&figment, &error.path));
                if let (Error::NotAllowed { allowed, .. }, Some(limits)) = (&mut error, limits) {
                    *allowed = limits;
                }
                return Err(error);
            }
        }
    }
}

/// Reads the merged sources as `T`. `Figment::extract` also supports the library's own special types, and for that it compiles
/// every table's visitor several times.
fn read_as<T: DeserializeOwned>(figment: &Figment) -> Result<T, figment::Error> {
    T::deserialize(&figment.find_value("")?)
}

/// Names the source of the value at `path`.
fn origin_at(figment: &Figment, path: &[String]) -> Option<String> {
    let merged = figment.find_value("").ok()?;
    figment.get_metadata(deepest_value(&merged, path).tag()).and_then(origin_of)
}

/// Follows `path` through the tables. It stops at a list, because all items of a list come from one source.
fn deepest_value<'a>(mut value: &'a Value, path: &[String]) -> &'a Value {
    for name in path {
        match value.as_dict().and_then(|table| table.get(name)) {
            Some(inner) => value = inner,
            None => break,
        }
    }
    value
}

/// The allowed values of a setting whose value does not fit its integer type. They are usually fewer than the type's, so they are
/// found by validating the type's largest value.
fn limits_of<T: DeserializeOwned + Validate>(figment: &Figment, error: &figment::Error) -> Option<String> {
    let (Kind::InvalidType(_, expected) | Kind::InvalidValue(_, expected)) = &error.kind else { return None };
    let readings = vec![Value::from(largest(expected)?)];
    let probe = Variable { name: String::new(), path: error.path.clone(), readings };
    let refusals = match read_as::<T>(&figment.clone().merge(layer_of(&probe))).map(|config| config.validate()) {
        Ok(Ok(())) => return None,
        Ok(Err(Error::Several(refusals))) => refusals,
        Ok(Err(refusal)) => vec![refusal],
        Err(_) => Vec::new(),
    };
    let limits = refusals.into_iter().find_map(|refusal| match refusal {
        Error::NotAllowed { key, allowed, .. } if key == error.path.join(".") => Some(allowed),
        _ => None,
    });
    // Another mistake may hide the limits.
    Some(format!("whole numbers: {}", limits.as_deref().unwrap_or("those within the setting's limits")))
}

/// The largest value of the unsigned type that serde calls `name`.
fn largest(name: &str) -> Option<u64> {
    match name {
        "u8" => Some(u8::MAX.into()),
        "u16" => Some(u16::MAX.into()),
        "u32" => Some(u32::MAX.into()),
        "u64" | "usize" => Some(u64::MAX),
        _ => None,
    }
}

/// The file that `BERTH_CONFIG` names (with the prefix `BERTH`), for programs that were given none on the command line.
pub fn file_from_environment(prefix: &str) -> Option<PathBuf> {
    let file = std::env::var_os(format!("{prefix}_CONFIG"))?;
    let file = file.to_str().map_or_else(|| file.clone(), |name| without_line_end(name).into());
    Some(file).filter(|name| !name.is_empty()).map(PathBuf::from)
}

/// Strips line breaks at the end of a variable, which `echo` or a file of another system leaves there. No value needs them.
pub fn without_line_end(text: &str) -> &str {
    text.trim_end_matches(['\r', '\n'])
}

/// Refuses a value outside `allowed`, both ends included.
pub fn within<V: PartialOrd + fmt::Display>(key: &str, value: V, allowed: RangeInclusive<V>) -> Result<(), Error> {
    if allowed.contains(&value) {
        return Ok(());
    }
    Err(not_allowed(key, value, format!("{} to {}", allowed.start(), allowed.end())))
}

/// Refuses a value unless `condition` holds; `allowed` completes the sentence "allowed are …".
pub fn allow(condition: bool, key: &str, value: impl fmt::Display, allowed: impl fmt::Display) -> Result<(), Error> {
    if condition { Ok(()) } else { Err(not_allowed(key, value, allowed)) }
}

/// Collects all errors, so that they are reported at once.
pub fn all(checks: impl IntoIterator<Item = Result<(), Error>>) -> Result<(), Error> {
    let mut errors: Vec<Error> = checks.into_iter().filter_map(Result::err).collect();
    match errors.len() {
        0 => Ok(()),
        1 => Err(errors.swap_remove(0)),
        _ => Err(Error::Several(errors)),
    }
}

/// Validates the table `key`. Its errors then name the whole path.
pub fn nested(key: &str, table: &impl Validate) -> Result<(), Error> {
    table.validate().map_err(|mut error| {
        if let Error::NotAllowed { key: inner, .. } = &mut error {
            *inner = format!("{key}.{inner}");
        }
        error
    })
}

/// The refusal of a value; `allowed` completes the sentence "allowed are …".
pub fn not_allowed(key: &str, value: impl fmt::Display, allowed: impl fmt::Display) -> Error {
    Error::NotAllowed { key: key.to_owned(), value: value.to_string(), allowed: allowed.to_string(), origin: None }
}

fn table_of(config: &impl Serialize) -> Result<Dict, Error> {
    match Value::serialize(config) {
        Ok(Value::Dict(_, table)) => Ok(table),
        Ok(_) => Err(Error::Other { key: "defaults".into(), detail: "are not a table".into(), origin: None }),
        Err(error) => Err(explain(&error, None)),
    }
}

fn parse_file(name: &str, text: &str) -> Result<Dict, Error> {
    let parsed = Toml::string(text).data();
    let detail = |error: figment::Error| without_source(&error.kind.to_string());
    let profiles = parsed.map_err(|error| Error::Syntax { origin: name.to_owned(), detail: detail(error) })?;
    Ok(profiles.into_values().next().unwrap_or_default())
}

/// Refuses the first key of `table` that the defaults do not have.
fn check_keys(defaults: &Dict, table: &Dict, path: &mut Vec<String>, origin: &str) -> Result<(), Error> {
    for (name, value) in table {
        path.push(name.clone());
        match (defaults.get(name), value) {
            (None, _) => return Err(unknown(path, defaults, origin)),
            (Some(Value::Dict(_, known)), Value::Dict(_, inner)) if !known.is_empty() => {
                check_keys(known, inner, path, origin)?;
            }
            _ => {}
        }
        path.pop();
    }
    Ok(())
}

fn unknown(path: &[String], known: &Dict, origin: &str) -> Error {
    let known = known.keys().map(String::as_str).collect::<Vec<_>>().join(", ");
    Error::UnknownKey { key: path.join("."), known, origin: Some(origin.to_owned()) }
}

fn variables(
    defaults: &Dict,
    prefix: &str,
    environment: impl IntoIterator<Item = (OsString, OsString)>,
) -> Result<Vec<Variable>, Error> {
    let mut variables = Vec::new();
    for (name, value) in environment {
        let Some(name) = name.to_str() else { continue };
        let Some(path) = environment::path_of(name, prefix) else { continue };
        let text = value.to_str().ok_or_else(|| Error::NotUnicode { variable: name.to_owned() })?;
        let text = without_line_end(text);
        let readings = match environment::find(defaults, &path) {
            Target::Known(default) => environment::readings(text, Some(default)),
            Target::Free => environment::readings(text, None),
            Target::Unknown if environment::is_service_link(name, text) => continue,
            Target::Unknown => return Err(unknown(&path, table_at(defaults, &path), &variable_name(name))),
        };
        variables.push(Variable { name: name.to_owned(), path, readings });
    }
    // The environment has no order of its own. A whole table comes first, so that its single keys override it.
    variables.sort_by(|a, b| a.path.len().cmp(&b.path.len()).then_with(|| a.path.cmp(&b.path)));
    Ok(variables)
}

/// The deepest table along `path`.
fn table_at<'a>(mut table: &'a Dict, path: &[String]) -> &'a Dict {
    for name in path {
        match table.get(name) {
            Some(Value::Dict(_, inner)) => table = inner,
            _ => break,
        }
    }
    table
}

fn variable_name(name: &str) -> String {
    format!("the environment variable {name}")
}

/// Moves the variable that failed to its next reading; false if there is none.
fn drop_reading(variables: &mut [Variable], failed: &[String]) -> bool {
    let variable = variables.iter_mut().find(|v| failed.starts_with(&v.path) && v.readings.len() > 1);
    variable.is_some_and(|variable| {
        variable.readings.remove(0);
        true
    })
}

/// Source name of the defaults. Messages leave it out, because no user wrote them.
const DEFAULTS: &str = "the defaults";

/// Keys from one named source.
struct Layer {
    name: String,
    table: Dict,
}

impl Provider for Layer {
    fn metadata(&self) -> Metadata {
        Metadata::named(self.name.clone())
    }

    fn data(&self) -> Result<Map<Profile, Dict>, figment::Error> {
        Ok(Map::from([(Profile::Default, self.table.clone())]))
    }
}

fn layer_of(variable: &Variable) -> Layer {
    let value = variable.readings[0].clone();
    let wrap = |value: Value, name: &String| Value::from(Dict::from([(name.clone(), value)]));
    let table = match variable.path.iter().rev().fold(value, wrap) {
        Value::Dict(_, table) => table,
        // A path is never empty, so that there is always a table around the value.
        _ => Dict::new(),
    };
    Layer { name: variable_name(&variable.name), table }
}

/// Strips the source line that a TOML parser quotes in its message, because it may contain a secret.
pub(crate) fn without_source(message: &str) -> String {
    let is_quoted =
        |line: &&str| line.trim_start().trim_start_matches(|c: char| c.is_ascii_digit()).trim_start().starts_with('|');
    let told: Vec<&str> = message.lines().map(str::trim).filter(|line| !line.is_empty() && !is_quoted(line)).collect();
    told.join(": ")
}

/// True for keys whose values are never shown, nor what is below them: secrets, and lists that may contain one by mistake.
fn is_hidden(key: &str) -> bool {
    is_secret(key) || key == "keys"
}

fn is_secret(key: &str) -> bool {
    key.ends_with("secret")
}

/// True if a configuration file holds a secret itself, rather than the name of a file with it.
pub fn holds_secret(file: &Path) -> bool {
    let table = read(file).ok().and_then(|text| parse_file("", &text).ok());
    table.is_some_and(|table| has_secret(&table))
}

fn has_secret(table: &Dict) -> bool {
    table.iter().any(|(key, value)| match value {
        Value::Dict(_, inner) => has_secret(inner),
        value => is_secret(key) && value.as_str().is_some_and(|text| !text.is_empty()),
    })
}

fn explain(error: &figment::Error, origin: Option<String>) -> Error {
    let key = error.path.join(".");
    let is_secret = error.path.iter().any(|part| is_hidden(part));
    match error.kind.clone() {
        Kind::InvalidType(value, allowed) | Kind::InvalidValue(value, allowed) => {
            let value = if is_secret { "the value, which is not shown,".to_owned() } else { plain(value) };
            Error::NotAllowed { key, value, allowed: in_words(allowed), origin }
        }
        Kind::UnknownVariant(value, allowed) => {
            Error::NotAllowed { key, value: format!("{value:?}"), allowed: quoted(allowed), origin }
        }
        Kind::UnknownField(name, known) => {
            // The path usually ends with the unknown key already.
            let tables = error.path.strip_suffix(std::slice::from_ref(&name)).unwrap_or(&error.path);
            let key = [tables, &[name]].concat().join(".");
            Error::UnknownKey { key, known: known.join(", "), origin }
        }
        Kind::MissingField(name) => {
            Error::Missing { key: if key.is_empty() { name.into_owned() } else { format!("{key}.{name}") } }
        }
        other => Error::Other { key, detail: other.to_string(), origin },
    }
}

/// The value as its author wrote it.
fn plain(value: figment::error::Actual) -> String {
    use figment::error::Actual;
    match value {
        Actual::Bool(value) => value.to_string(),
        Actual::Unsigned(value) => value.to_string(),
        Actual::Signed(value) => value.to_string(),
        Actual::Float(value) => value.to_string(),
        Actual::Str(value) => format!("{value:?}"),
        other => other.to_string(),
    }
}

/// Puts the Rust types that serde expects into words.
fn in_words(expected: String) -> String {
    if let Some(max) = largest(&expected) {
        return format!("whole numbers from 0 to {max}");
    }
    match expected.as_str() {
        "i32" | "i64" => "whole numbers".to_owned(),
        "f32" | "f64" => "numbers".to_owned(),
        "a boolean" => "true and false".to_owned(),
        "a string" => "texts in quotes".to_owned(),
        "a sequence" => "lists".to_owned(),
        _ => expected,
    }
}

fn quoted(names: &[&str]) -> String {
    names.iter().map(|name| format!("{name:?}")).collect::<Vec<_>>().join(", ")
}

fn with_origin(mut error: Error, figment: &Figment) -> Error {
    match &mut error {
        Error::NotAllowed { key, origin: origin @ None, .. } => {
            *origin = figment.find_metadata(key.as_str()).and_then(origin_of);
        }
        Error::Several(errors) => {
            let told = std::mem::take(errors).into_iter().map(|error| with_origin(error, figment));
            *errors = told.collect();
        }
        _ => {}
    }
    error
}

fn origin_of(metadata: &Metadata) -> Option<String> {
    Some(metadata.name.to_string()).filter(|name| name != DEFAULTS)
}

#[cfg(test)]
mod tests;
