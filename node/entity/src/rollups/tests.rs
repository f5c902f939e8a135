//! Declarations and their mistakes, the slots of events, and the calendar.

use proptest::prelude::*;
use serde_json::json;

use berth_types::rollup::Series;

use super::*;

const DAY: u64 = 86_400_000;

fn description() -> Value {
    let object = |properties: Value| json!({ "type": "object", "properties": properties });
    let typed = |name: &str| json!({ "type": name });
    let reported = object(json!({
        "at": typed("integer"),
        "seen": { "type": "string", "format": "date-time" },
        "wh": { "type": ["integer", "null"] },
        "heat": typed("number"),
        "cost": { "type": "string", "x-berth-decimal": 2 },
        "note": typed("string"),
        "phases": { "type": "array", "items": typed("integer") },
    }));
    let events = json!({ "reported": reported, "fixed": object(json!({ "wh": typed("number") })) });
    let state = object(json!({
        "site": typed("string"),
        "tariff": { "type": "string", "x-berth-decimal": 2 },
        "since": { "type": "string", "format": "date-time" },
    }));
    json!({ "kind": "meter", "state": state, "events": events })
}

/// `changes` replaces members of a valid definition.
fn declared(changes: Value) -> Result<Arc<Declared>, String> {
    let mut json =
        json!({ "name": "energy", "events": ["reported"], "time": "at", "keep": { "minute": DAY, "day": 7 * DAY } });
    json.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
    let all = declare(&[serde_json::from_value(json).unwrap()], &description());
    all.map(|mut all| all.remove(0)).map_err(|error| error.to_string())
}

fn millis(time: &str) -> i64 {
    time.parse::<jiff::Timestamp>().unwrap().as_millisecond()
}

#[test]
fn mistakes_name_cause_and_remedy() {
    for (changes, part) in [
        (json!({ "name": "Energy" }), "lower-case letter"),
        (json!({ "events": [] }), "write some of these: fixed, reported"),
        (json!({ "events": ["read"] }), "no event \"read\""),
        (json!({ "time": "when" }), "no field \"when\"; it has at, cost"),
        (json!({ "time": "note" }), "holds no time"),
        (json!({ "numbers": ["note"] }), "is no number"),
        (json!({ "numbers": ["phases"] }), "is in an array"),
        (json!({ "numbers": ["wh", "wh"] }), "twice"),
        (json!({ "events": ["reported", "fixed"], "time": null, "numbers": ["wh"] }), "different types"),
        (json!({ "groupBy": ["note"] }), "the state has no field \"note\""),
        (json!({ "groupBy": ["@updated"] }), "cannot group by"),
        (json!({ "timeZone": "Berlin" }), "IANA"),
        (json!({ "keep": {} }), "no periods"),
        (json!({ "keep": { "hour": 60 } }), "at least one hour"),
        (json!({ "keep": { "minute": 400 * DAY } }), "138 days"),
    ] {
        let error = declared(changes.clone()).unwrap_err();
        assert!(error.contains(part), "{changes}: {error}");
    }
}

#[test]
fn only_durations_keep_the_id() {
    let id = |changes: Value| declared(changes).unwrap().id;
    let spelled = r#"["meter","energy",["reported"],"at",[["cost",2]],["site"],"UTC",["minute","day"]]"#;
    assert_eq!(id(json!({ "numbers": ["cost"], "groupBy": ["site"] })), xxhash_rust::xxh3::xxh3_64(spelled.as_bytes()));
    assert_eq!(id(json!({})), id(json!({ "keep": { "minute": 2 * DAY, "day": DAY }, "ahead": 0, "timeZone": "utc" })));
    assert_ne!(id(json!({})), id(json!({ "keep": { "day": DAY } })));
}

#[test]
fn equal_decimals_and_times_are_one_key() {
    for (field, spellings) in
        [("tariff", ["0.30", "0.3"]), ("since", ["2027-01-09T00:00:00.000Z", "2027-01-09T01:00:00+01:00"])]
    {
        let declared = declared(json!({ "groupBy": [field] })).unwrap();
        let group = |text: &str| declared.group_of_json("a", json!({ field: text }).to_string().as_bytes()).unwrap();
        assert_eq!(declared.texts_in(&group(spellings[1])), [(field.to_owned(), spellings[0].to_owned())]);

        for text in spellings {
            let selection = Selection::new(&declared, Period::Day, &[(field.to_owned(), vec![text.to_owned()])], &[]);
            assert_eq!(selection.unwrap().prefixes(), [group(spellings[0])], "{text}");
        }
    }
}

#[test]
fn groups_of_scripts_end_with_the_state_version() {
    let declared = declared(json!({ "groupBy": ["@tenant", "site"] })).unwrap();
    let values = declared.group_of_json("acme/1", br#"{"site":"north"}"#).unwrap();
    assert_eq!(declared.split(&Declared::stored_group(values.clone(), b"{}")), (&values[..], None));

    let stored = Declared::stored_group(values.clone(), b"{}\0\x01\0\x02\x01\0\0\0");
    assert_eq!(stored, [&values[..], b"\0\0\x01\x02"].concat());
    assert_eq!(declared.split(&stored), (&values[..], Some(0x0102)));
}

#[test]
fn events_count_by_their_own_time() {
    let declared = declared(json!({ "numbers": ["wh"] })).unwrap();
    let now = millis("2027-03-10T12:00:30Z");
    let slots = |event: Value| declared.count(event.to_string().as_bytes(), 1, now.cast_unsigned() * 1000).0.to_vec();
    let at = |time: &str| slots(json!({ "at": millis(time) }));
    let slot = |period, start: &str| Slot { period: Some(period), start: millis(start) };

    let yesterday = slot(Period::Day, "2027-03-09T00:00:00Z");
    assert_eq!(at("2027-03-09T12:00:00Z"), [slot(Period::Minute, "2027-03-09T12:00:00Z"), yesterday]);
    assert_eq!(at("2027-03-09T11:59:59Z"), [yesterday]);
    assert_eq!(at("2027-03-02T23:59:59Z"), [Skip::TooOld.slot()]);
    assert_eq!(at("2027-03-11T12:00:31Z"), [Skip::TooFarAhead.slot()]);
    assert_eq!(slots(json!({ "at": 1e22 })), [Skip::TooFarAhead.slot()]);
    assert_eq!(slots(json!({ "at": -1e22 })), [Skip::TooOld.slot()]);
    assert_eq!(slots(json!({})), [Skip::Unreadable.slot()]);
    assert_eq!(slots(json!({ "at": now, "wh": 1e40 })), [Skip::Unreadable.slot()]);
}

#[test]
fn answers_spell_each_type_of_number() {
    let declared = declared(json!({ "time": "seen", "numbers": ["wh", "heat", "cost"] })).unwrap();
    let selection = Selection::new(&declared, Period::Day, &[], &[]).unwrap();
    let mut series = Series::new(selection.columns.clone());
    let events = [
        json!({ "seen": "2027-03-10T11:00:00+01:00", "wh": null, "heat": 0.1, "cost": "0.10" }),
        json!({ "seen": "2027-03-10T09:00:00Z", "heat": 0.2, "cost": "1.2" }),
    ];
    for (event, version) in events.iter().zip(1..) {
        let written_micros = millis("2027-03-10T12:00:00Z").cast_unsigned() * 1000;
        let (slots, sums) = declared.count(event.to_string().as_bytes(), version, written_micros);
        slots.iter().for_each(|slot| selection.add(&mut series, &[], *slot, &sums));
    }

    let numbers = json!({
        "heat": { "count": 2, "sum": 0.3, "min": 0.1, "max": 0.2, "last": 0.1 },
        "cost": { "count": 2, "sum": "1.30", "min": "0.10", "max": "1.20", "last": "0.10" },
    });
    let periods = json!([{ "start": "2027-03-10T00:00:00Z", "count": 2, "numbers": numbers }]);
    let answer: Value = serde_json::from_str(&series.to_json()).unwrap();
    assert_eq!(answer["series"], json!([{ "key": {}, "periods": periods }]));

    for (field, value, is_readable) in [
        ("wh", "3.0", true),
        ("wh", "1e3", true),
        ("wh", "3.05", false),
        ("wh", r#""3""#, false),
        ("heat", "3", true),
        ("heat", r#""3.05""#, false),
        ("cost", r#""0.050""#, true),
        ("cost", r#""0.005""#, false),
        ("cost", "250", false),
    ] {
        let event = format!(r#"{{"seen":"2027-03-10T09:00:00Z","{field}":{value}}}"#);
        let (slots, _) = declared.count(event.as_bytes(), 1, millis("2027-03-10T12:00:00Z").cast_unsigned() * 1000);
        assert_eq!(!slots.contains(&Skip::Unreadable.slot()), is_readable, "{event}");
    }
}

#[test]
fn periods_follow_their_zone() {
    for (zone, period, time, start) in [
        ("Europe/Berlin", Period::Day, "2027-10-31T22:59:00Z", "2027-10-30T22:00:00Z"),
        ("Europe/Berlin", Period::Hour, "2027-10-31T01:30:00Z", "2027-10-31T01:00:00Z"),
        ("Europe/Berlin", Period::Week, "2027-01-03T22:00:00Z", "2026-12-27T23:00:00Z"),
        ("Europe/Berlin", Period::Month, "2027-03-31T22:00:00Z", "2027-03-31T22:00:00Z"),
        ("Asia/Kolkata", Period::Hour, "2027-01-01T00:10:00Z", "2026-12-31T23:30:00Z"),
        // This day had no midnight.
        ("America/Sao_Paulo", Period::Day, "2018-11-04T12:00:00Z", "2018-11-04T03:00:00Z"),
    ] {
        let (_, calendar) = Calendar::of_zone(zone).unwrap();
        assert_eq!(calendar.start(period, millis(time)), millis(start), "{zone} {period} {time}");
    }

    let (_, calendar) = Calendar::of_zone("UTC").unwrap();
    let start = calendar.start_of_last(Period::Month, 3, millis("2027-03-01T00:00:00Z"));
    assert_eq!(start, millis("2026-12-01T00:00:00Z"));
}

proptest! {
    #[test]
    fn a_period_begins_at_its_start(time in 0..4_000_000_000_000_i64, place in 0..Period::ALL.len()) {
        let (_, calendar) = Calendar::of_zone("America/Santiago").unwrap();
        let period = Period::ALL[place];
        let start = calendar.start(period, time);
        prop_assert!((0..2 * i64::from(period.millis())).contains(&(time - start)));
        prop_assert_eq!(calendar.start(period, start), start);
    }
}
