//! Checks the definition of a roll-up against the schemas of its kind, and explains each mistake to the kind's author. Pure.

use serde_json::{Value, json};
use xxhash_rust::xxh3::xxh3_64;

use berth_types::field_path::FieldPath;
use berth_types::index::{self, TypedField, UPDATED};
use berth_types::key;
use berth_types::rollup::{Definition, Unit};
use berth_types::schema::{self, Field, Schema, TextType};

use super::{Calendar, Declared};
use crate::extract::Paths;

const ROLLUPS_MAX: usize = 4;
const NUMBERS_MAX: usize = 8;
const GROUP_FIELDS_MAX: usize = 4;
/// Limit on the kept periods of one length. An erasure and a new owner look at each of them.
const PERIODS_MAX: u64 = 200_000;
const DAY_MILLIS: u64 = 86_400_000;
const DURATION_MILLIS_MAX: u64 = 36_525 * DAY_MILLIS;

/// A roll-up that is refused.
#[derive(Debug, thiserror::Error)]
#[error("its roll-up {name:?} cannot be used: {cause}")]
pub struct Error {
    name: String,
    cause: String,
}

/// The types of the events that count, each with its schema.
type Events<'a> = Vec<(&'a str, &'a Value)>;

pub(super) fn check_names(definitions: &[Definition]) -> Result<(), Error> {
    for (place, Definition { name, .. }) in definitions.iter().enumerate() {
        let cause = if key::check_name(name).is_err() {
            "name it by a lower-case letter followed by up to 63 lower-case letters, digits or hyphens".to_owned()
        } else if definitions[..place].iter().any(|earlier| earlier.name == *name) {
            "another roll-up has that name; rename one".to_owned()
        } else if place == ROLLUPS_MAX {
            format!("a kind may have {ROLLUPS_MAX} roll-ups; give one of them further numbers or periods instead")
        } else {
            continue;
        };
        return Err(Error { name: name.clone(), cause });
    }
    Ok(())
}

pub(super) fn declared(definition: &Definition, description: &Value) -> Result<Declared, Error> {
    check(definition, description).map_err(|cause| Error { name: definition.name.clone(), cause })
}

fn check(definition: &Definition, description: &Value) -> Result<Declared, String> {
    check_list("events", &definition.events, usize::MAX)?;
    check_list("numbers", &definition.numbers, NUMBERS_MAX)?;
    check_list("fields to group by", &definition.group_by, GROUP_FIELDS_MAX)?;
    check_durations(definition)?;
    let (time_zone, calendar) = Calendar::of_zone(&definition.time_zone).ok_or_else(|| {
        let name = &definition.time_zone;
        format!("there is no time zone {name:?}; write a name of the IANA database, such as Europe/Berlin")
    })?;

    let events = events(&definition.events, &description["events"])?;
    let time = definition.time.as_deref().map(|field| time(field, &events)).transpose()?;
    let numbers = definition.numbers.iter().map(|field| number(field, &events)).collect::<Result<Vec<_>, _>>()?;
    let group_by = definition.group_by.iter().map(|field| group_field(field, &description["state"]));
    let group_by = group_by.collect::<Result<Vec<_>, _>>()?;

    let mut paths = Paths::default();
    for (slot, field) in group_by.iter().enumerate().filter(|(_, field)| !index::is_built_in(field.name())) {
        paths.add(&field.path.steps().collect::<Vec<_>>(), slot);
    }
    let definition = Definition { time_zone: time_zone.to_owned(), ..definition.clone() };
    let id = id(&definition, &description["kind"], &numbers, &group_by);
    Ok(Declared { definition, id, calendar, time, numbers, group_by, paths })
}

/// Stored keys begin with the id, so this calculation never changes.
fn id(definition: &Definition, kind: &Value, numbers: &[(FieldPath, Unit)], group_by: &[TypedField]) -> u64 {
    let Definition { name, events, time, time_zone, keep, .. } = definition;
    let mut events: Vec<&String> = events.iter().collect();
    events.sort_unstable();
    let numbers: Vec<_> = numbers.iter().map(|(path, unit)| (path.as_str(), unit.scale())).collect();
    let stored_name =
        |field: &TypedField| field.collation().map_or(field.name().to_owned(), |it| it.name(field.name()));
    let group_by: Vec<String> = group_by.iter().map(stored_name).collect();
    let periods: Vec<_> = keep.keys().collect();
    xxh3_64(json!([kind, name, events, time, numbers, group_by, time_zone, periods]).to_string().as_bytes())
}

fn check_list(what: &str, names: &[String], count_max: usize) -> Result<(), String> {
    if names.len() > count_max {
        return Err(format!("it may have {count_max} {what}; move the others to another roll-up"));
    }
    match names.iter().enumerate().find(|(place, name)| names[..*place].contains(name)) {
        Some((_, name)) => Err(format!("its {what} have {name:?} twice; remove one")),
        None => Ok(()),
    }
}

fn check_durations(definition: &Definition) -> Result<(), String> {
    if definition.keep.is_empty() {
        return Err(
            "it has no periods; say in `keep` how long to keep each minute, hour, day, week or month".to_owned()
        );
    }
    for (period, keep) in &definition.keep {
        let length = u64::from(period.millis());
        let keep_max = (length * PERIODS_MAX).min(DURATION_MILLIS_MAX);
        if *keep < length {
            return Err(format!("it keeps each {period} for {keep} ms; keep it for at least one {period}"));
        }
        if *keep > keep_max {
            let days = keep_max / DAY_MILLIS;
            return Err(format!("each {period} can be kept for {days} days; shorten that, or keep longer periods"));
        }
    }
    if definition.ahead > DURATION_MILLIS_MAX {
        return Err("its `ahead` exceeds 100 years; shorten it".to_owned());
    }
    Ok(())
}

fn events<'a>(names: &'a [String], schemas: &'a Value) -> Result<Events<'a>, String> {
    let known =
        || schemas.as_object().into_iter().flatten().map(|(name, _)| name.as_str()).collect::<Vec<_>>().join(", ");
    if names.is_empty() {
        return Err(format!("it names no events; write some of these: {}", known()));
    }
    let each = names.iter().map(|name| match schemas.get(name) {
        Some(schema) => Ok((name.as_str(), schema)),
        None => Err(format!("the kind has no event {name:?}; write one of these: {}", known())),
    });
    each.collect()
}

/// Every event must have the field.
fn time(spelling: &str, events: &Events<'_>) -> Result<FieldPath, String> {
    for (event, schema) in events {
        let field = Schema::new(schema).field(spelling).map_err(|error| explain(event, &error))?;
        check_single(&field.path)?;
        let is_time = match field.text_type() {
            Some(TextType::Time | TextType::Timestamp) => true,
            Some(_) => false,
            None => field.types.number,
        };
        if !is_time {
            return Err(format!(
                "the field {spelling:?} of the event {event:?} holds no time; declare it as a time, or as a number of \
                 milliseconds since 1970"
            ));
        }
    }
    Ok(FieldPath::literal(spelling))
}

/// Some event must have the field.
fn number(spelling: &str, events: &Events<'_>) -> Result<(FieldPath, Unit), String> {
    let mut found = None;
    let mut lack = String::new();
    for (event, schema) in events {
        let unit = match Schema::new(schema).field(spelling) {
            Ok(field) => unit_of(&field, event)?,
            Err(error) => {
                lack = explain(event, &error);
                continue;
            }
        };
        if found.replace(unit).is_some_and(|earlier| earlier != unit) {
            return Err(format!("its events have different types in the field {spelling:?}; give them the same one"));
        }
    }
    found.map(|unit| (FieldPath::literal(spelling), unit)).ok_or(lack)
}

fn unit_of(field: &Field<'_>, event: &str) -> Result<Unit, String> {
    check_single(&field.path)?;
    match (field.text_type(), field.types.number) {
        (Some(TextType::Decimal { scale }), false) => Ok(Unit::Decimal { scale }),
        (None, true) if field.has_fractions() => Ok(Unit::Float),
        (None, true) => Ok(Unit::Integer),
        _ => Err(format!(
            "the field {:?} of the event {event:?} is no number; declare it as an integer, a decimal or a number",
            field.path.as_str()
        )),
    }
}

fn group_field(spelling: &str, state: &Value) -> Result<TypedField, String> {
    if spelling == UPDATED {
        return Err(format!("it cannot group by {UPDATED}; its periods divide the time already"));
    }
    let field = TypedField::new(state, spelling).map_err(|error| format!("it groups by the state, but {error}"))?;
    check_single(&field.path)?;
    Ok(field)
}

fn check_single(path: &FieldPath) -> Result<(), String> {
    if path.is_array() {
        return Err(format!("the field {:?} is in an array; name one that has a single value", path.as_str()));
    }
    Ok(())
}

fn explain(event: &str, error: &schema::Error) -> String {
    match error {
        schema::Error::Unknown { field, known } if known.is_empty() => {
            format!("the event {event:?} has no field {field:?}; add it there")
        }
        schema::Error::Unknown { field, known } => {
            format!("the event {event:?} has no field {field:?}; it has {}", known.join(", "))
        }
        schema::Error::NotScalar(field) | schema::Error::NotArray(field) => {
            format!("the field {field:?} of the event {event:?} is no single value; name one, as in reading.watts")
        }
    }
}
