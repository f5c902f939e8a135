//! Compares what a server has stored with the readings that it has acknowledged. Each public function returns the first difference.

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use serde_json::Value;

use super::caller::{Caller, for_each};
use super::fleet::{DEVICES_PER_SITE, Fleet, Reading};
use crate::postgres::Database;

const PERIODS: [(&str, i64); 2] = [("minute", 60_000), ("hour", 3_600_000)];

/// By subject, length of the period and its start, in milliseconds.
type Table = BTreeMap<(Subject, i64, i64), Sums>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
    Device(u32),
    Site(u32),
    Fleet,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Sums {
    count: i64,
    wh: Measure,
    watts: Measure,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Measure {
    sum: i64,
    min: i64,
    max: i64,
    last: i64,
}

pub(super) fn of_rollup(fleet: &Fleet) -> Result<Option<String>> {
    let sites = fleet.devices().div_ceil(DEVICES_PER_SITE);
    let mut tables = for_each(fleet.port, fleet.devices(), |caller, id| read_rollup(caller, Subject::Device(id)))?;
    tables.extend(for_each(fleet.port, sites, |caller, site| read_rollup(caller, Subject::Site(site)))?);
    tables.push(read_rollup(&mut Caller::new(fleet.port)?, Subject::Fleet)?);
    Ok(difference(expected(fleet), tables.into_iter().flatten().collect()))
}

/// Without a roll-up, each device must have one event for its installation, and one for each reading.
pub(super) fn of_versions(fleet: &Fleet) -> Result<Option<String>> {
    let differences = for_each(fleet.port, fleet.devices(), |caller, device| {
        let version = caller.get(&format!("/v1/entities/device/{device}"))?["version"].as_u64().unwrap_or(0);
        let events = fleet.readings_of(device).len() as u64 + 1;
        Ok((version != events).then(|| format!("device {device} has {version} events, and should have {events}")))
    })?;
    Ok(differences.into_iter().flatten().next())
}

pub(super) fn of_database(fleet: &Fleet, database: &Database) -> Result<Option<String>> {
    let mut found = read_rows(database, "subject", "device_sums", Subject::Device)?;
    found.extend(read_rows(database, "subject", "site_sums", Subject::Site)?);
    found.extend(read_rows(database, "0", "site_sums", |_| Subject::Fleet)?);
    Ok(difference(expected(fleet), found))
}

fn expected(fleet: &Fleet) -> Table {
    let mut table = Table::new();
    for device in 0..fleet.devices() {
        let readings = fleet.readings_of(device);
        for subject in [Subject::Device(device), Subject::Site(device / DEVICES_PER_SITE), Subject::Fleet] {
            readings.iter().for_each(|reading| count(&mut table, subject, *reading));
        }
    }
    table
}

/// A device's readings must come in the order of their times.
fn count(table: &mut Table, subject: Subject, Reading { at_millis, wh, watts }: Reading) {
    for (_, period_millis) in PERIODS {
        let key = (subject, period_millis, at_millis - at_millis % period_millis);
        let sums = table.entry(key).or_insert(Sums { count: 0, wh: Measure::EMPTY, watts: Measure::EMPTY });
        *sums = Sums { count: sums.count + 1, wh: sums.wh.with(wh), watts: sums.watts.with(watts) };
    }
}

fn difference(mut expected: Table, mut found: Table) -> Option<String> {
    // Two devices may report at the same time, so a group can have either value as its last.
    for ((subject, ..), sums) in expected.iter_mut().chain(found.iter_mut()) {
        if !matches!(subject, Subject::Device(_)) {
            sums.wh.last = 0;
            sums.watts.last = 0;
        }
    }

    let key = expected.keys().chain(found.keys()).find(|&key| expected.get(key) != found.get(key))?;
    Some(format!("{key:?} has {:?}, and should have {:?}", found.get(key), expected.get(key)))
}

fn read_rollup(caller: &mut Caller, subject: Subject) -> Result<Table> {
    let selection = match subject {
        Subject::Device(device) => format!("&id={device}"),
        Subject::Site(site) => format!("&where=site:eq:{site}"),
        Subject::Fleet => String::new(),
    };

    let mut table = Table::new();
    for (name, period_millis) in PERIODS {
        let path = format!("/v1/rollups/device/energy?period={name}&since=2020-01-01T00:00:00Z{selection}");
        let answer = caller.get(&path)?;
        for period in answer["series"][0]["periods"].as_array().into_iter().flatten() {
            let (start_millis, sums) =
                parse_period(period).with_context(|| format!("{path} has the period {period}"))?;
            table.insert((subject, period_millis, start_millis), sums);
        }
    }
    Ok(table)
}

fn parse_period(period: &Value) -> Option<(i64, Sums)> {
    let measure = |name: &str| {
        let value = |member: &str| period["numbers"][name][member].as_i64();
        Some(Measure { sum: value("sum")?, min: value("min")?, max: value("max")?, last: value("last")? })
    };
    let start: jiff::Timestamp = period["start"].as_str()?.parse().ok()?;
    let sums = Sums { count: period["count"].as_i64()?, wh: measure("wh")?, watts: measure("watts")? };
    Some((start.as_millisecond(), sums))
}

/// Adds up the rows of a table that have the same value of the expression `key`.
fn read_rows(database: &Database, key: &str, table: &str, subject: fn(u32) -> Subject) -> Result<Table> {
    let measures = ["wh", "watts"].map(|it| format!("sum({it}_sum), min({it}_min), max({it}_max), max({it}_last)"));
    let measures = measures.join(", ");
    let query =
        format!("SELECT {key}, period_millis, start_millis, sum(readings), {measures} FROM {table} GROUP BY 1, 2, 3");

    let mut found = Table::new();
    for line in database.sql(&query)?.lines() {
        let values: Vec<i64> = line.split('|').filter_map(|text| text.parse().ok()).collect();
        let values: [i64; 12] = values.try_into().ok().with_context(|| format!("{table} has the row {line}"))?;
        let measure =
            |at: usize| Measure { sum: values[at], min: values[at + 1], max: values[at + 2], last: values[at + 3] };

        let sums = Sums { count: values[3], wh: measure(4), watts: measure(8) };
        found.insert((subject(u32::try_from(values[0])?), values[1], values[2]), sums);
    }
    Ok(found)
}

impl Measure {
    const EMPTY: Self = Self { sum: 0, min: i64::MAX, max: i64::MIN, last: 0 };

    fn with(self, value: i64) -> Self {
        Self { sum: self.sum + value, min: self.min.min(value), max: self.max.max(value), last: value }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_doubled_reading_is_noticed() {
        let measure = |value: i64| json!({ "count": 1, "sum": value, "min": value, "max": value, "last": value });
        let numbers = json!({ "wh": measure(5), "watts": measure(3600) });
        let (start_millis, sums) =
            parse_period(&json!({ "start": "1970-01-01T01:00:00Z", "count": 1, "numbers": numbers })).unwrap();
        let found = Table::from(PERIODS.map(|(_, length)| ((Subject::Device(7), length, start_millis), sums)));

        let reading = Reading { at_millis: 3_600_001, wh: 5, watts: 3600 };
        let mut expected = Table::new();
        count(&mut expected, Subject::Device(7), reading);
        assert_eq!(difference(expected.clone(), found.clone()), None);

        count(&mut expected, Subject::Device(7), reading);
        assert!(difference(expected, found).is_some());
    }
}
