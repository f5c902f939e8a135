//! Times and decimals keep their meaning whoever declares them, or the deployment says that they lose it.

use super::*;

/// `lenient` accepts any value. `datetime` reports its options as zod does, and like zod gives no format.
const LIBRARY: &str = r#"
function lenient(json, def = {}) {
  const write = ({ libraryOptions }) => libraryOptions.override({ zodSchema: { _zod: { def } }, jsonSchema: { ...json } });
  return { "~standard": { vendor: "zod", validate: (value) => ({ value }), jsonSchema: { input: write, output: write } } };
}
function datetime(options) { return lenient({ type: "string" }, { format: "datetime", ...options }); }
function money(more) { return { type: "string", "x-berth-decimal": 2, ...more }; }"#;
/// Only a kind with a parent may name an index.
const PARENT: &str = "kind({ name: 'p', state: t.null(), initial: null, commands: { go: t.any() }, events: {}, decide: { go: () => ({}) }, evolve: {} });";
const NAMED: &str = "name: 'p.a', indexes: [{ name: 'by-n', on: ['@tenant', 'n'] }]";
const UNNAMED: &str = "indexes: [{ on: ['n'] }]";

fn source(decide: &str, more: &str) -> String {
    kind_with(decide, more) + LIBRARY + PARENT
}

/// Deploys each schema of the field `n` in turn. Returns the last deployment's warnings about that field.
fn warnings(fields: &[&str], more: &str) -> Result<String, String> {
    let (host, mut previous, mut texts) = (crate::host(PATIENT), None, Vec::new());
    for field in fields {
        let state =
            format!("state: t.object({{ n: t.optional({field}), wanted: t.optional({field}) }}), initial: {{}}");
        let files = modules(&source("() => ({})", &format!("{state}, {more}")));
        let followed = Manifest::follow(&host, &files, &Registry::new(), previous.as_ref(), &Terms::default());
        let (manifest, changes) = followed.map_err(|failure| failure.to_string())?;
        texts =
            changes.into_iter().filter(|it| it.is_warning && it.text.contains("field n")).map(|it| it.text).collect();
        previous = Some(manifest);
    }
    Ok(texts.join("\n"))
}

#[test]
fn a_time_without_seconds_is_a_time_under_the_new_rules() {
    let files =
        modules(&source("() => ({})", "state: t.object({ n: datetime({ precision: -1 }) }), initial: { n: '' }"));
    let formats = [load, load_earlier].map(|load| {
        let kinds = load(&crate::host(PATIENT), files.clone()).unwrap();
        kinds.get("a").unwrap().state_schema()["properties"]["n"]["format"].clone()
    });
    assert_eq!(formats, [json!("date-time"), Value::Null]);
}

#[test]
fn a_time_that_compares_as_text_is_refused() {
    for (field, cause) in [
        ("datetime({ offset: true, local: true })", "may lack an offset"),
        (
            "lenient({ type: 'string', format: 'date-time', pattern: '^[0-9]{4}-(0[1-9]|1[0-2])' })",
            "may lack an offset",
        ),
        ("t.union([t.time(), t.literal('never')])", "other forms"),
    ] {
        for index in [NAMED, UNNAMED] {
            let refusal = warnings(&[field], index).unwrap_err();
            assert!(refusal.contains("would compare the time n as text") && refusal.contains(cause), "{refusal}");
        }
    }
    for field in ["datetime({})", "t.nullable(t.time())", "t.nullable(t.decimal(2))", "t.string()"] {
        assert_eq!(warnings(&[field, field], NAMED), Ok(String::new()), "{field}");
    }
}

#[test]
fn a_deployment_tells_when_an_indexed_field_becomes_text() {
    for (before, after, lost) in [
        ("t.time()", "t.string()", "a time"),
        ("t.decimal(2)", "t.string()", "a decimal"),
        ("t.decimal(2)", "t.union([t.decimal(2), t.literal('free')])", "a decimal"),
        ("t.decimal(2)", "t.union([t.decimal(2), t.number()])", "a decimal"),
    ] {
        let told = warnings(&[before, after], NAMED).unwrap();
        assert!(told.contains(&format!("is no longer {lost}, and compares as text")), "{after}: {told}");
    }
}

#[test]
fn a_wrong_decimal_is_refused_in_any_body() {
    for field in [
        "lenient(money())",
        "lenient({ anyOf: [money({ pattern: '^[0-9.]+$' }), { type: 'null' }] })",
        "money()",
        "money({ pattern: '^[0-9.]+$' })",
    ] {
        let more = format!("commands: {{ go: t.object({{ n: {field} }}) }}");
        let mut session = session(PATIENT, &source("(_, { n }) => set(n)", &more));
        assert_eq!(go(&mut session, json!({ "n": "100.50" })).unwrap()["version"], 1, "{field}");
        assert_eq!(go(&mut session, json!({ "n": "7.500" })).unwrap()["state"]["n"], "7.50", "{field}");
        let seen = go(&mut session, json!({ "n": "100.505" })).unwrap();
        let violation = seen["refusals"][0]["violations"][0].to_string();
        assert!(violation.contains("/n") && violation.contains("at most 2 digits after"), "{field}: {seen}");
    }
}

#[test]
fn the_library_still_judges_the_fields_beside_a_decimal() {
    let more = "commands: { go: lenient(t.object({ n: money(), count: t.integer() })) }";
    let mut session = session(PATIENT, &source("(_, { n }) => set(n)", more));
    assert_eq!(go(&mut session, json!({ "n": "1", "count": "7", "other": 1 })).unwrap()["version"], 1);
    assert_eq!(go(&mut session, json!({ "n": "1e3" })).unwrap()["refusals"][0]["violations"][0]["pointer"], "/n");
}

#[test]
fn a_wrong_decimal_is_never_stored() {
    let holder = "t.object({ n: lenient(money()) })";
    for more in [format!("state: {holder}, initial: {{ n: '0' }}"), format!("events: {{ set: {holder} }}")] {
        let mut session = session(PATIENT, &source("() => set(String(19.99 * 3 + 1e-14))", &more));
        let error = go(&mut session, json!({})).unwrap_err();
        assert!(error.contains("at '/n': the decimal may have at most 2 digits"), "{error}");
    }
    let refusal = warnings(&["t.literal('free')", "lenient(money())"], "").unwrap_err();
    assert!(refusal.contains("no longer allows \"free\""), "{refusal}");
    let refusal = warnings(&["money({ 'x-berth-decimal': '2' })"], "").unwrap_err();
    assert!(refusal.contains("from 0 to 17"), "{refusal}");
}

#[test]
fn a_unique_decimal_is_claimed_by_its_value() {
    let unique = "unique: [{ field: 'n', claimedFrom: 'wanted', answer: 'claimed' }], internal: ['claimed'], \
        commands: { go: t.any(), claimed: t.object({ outcome: t.outcome() }) }, evolve: { set: (_, { n }) => n }";
    let state = "state: t.object({ n: t.optional(t.decimal(2)), wanted: t.optional(t.decimal(2)) }), initial: {}";
    let deciding = |held| format!("decide: {{ go: (_, body) => set(body), claimed: () => set({{ n: '{held}' }}) }}");
    for (wanted, held, is_same) in
        [("12.5", "12.50", true), ("010", "10.0", true), ("-0", "0.00", true), ("10", "1", false)]
    {
        let mut session = session(PATIENT, &source("() => ({})", &format!("{unique}, {state}, {}", deciding(held))));
        go(&mut session, json!({ "wanted": wanted })).unwrap();
        let granted = session.step(json!({ "step": "answer", "command": "claimed", "outcome": { "accepted": null } }));
        assert_eq!(granted.as_ref().is_ok_and(|seen| seen["state"]["n"] == held), is_same, "{wanted}: {granted:?}");
    }
    let told = warnings(&["t.decimal(2)", "t.string()"], &format!("{unique}, {}", deciding("1"))).unwrap();
    assert!(told.contains("others can take its stored values"), "{told}");
}

#[test]
fn a_unique_time_is_claimed_by_its_instant() {
    let unique = "unique: [{ field: 'n', claimedFrom: 'wanted', answer: 'claimed' }], internal: ['claimed'], \
        commands: { go: t.any(), claimed: t.object({ outcome: t.outcome() }) }, evolve: { set: (_, { n }) => n }, \
        state: t.object({ n: t.optional(t.time()), wanted: t.optional(t.time()) }), initial: {}";
    for (held, is_same) in
        [("2030-01-01T10:00:00.000Z", true), ("2030-01-01T05:00:00-05:00", true), ("2030-01-01T10:00:00.0001Z", false)]
    {
        let deciding = format!("decide: {{ go: (_, body) => set(body), claimed: () => set({{ n: '{held}' }}) }}");
        let mut session = session(PATIENT, &source("() => ({})", &format!("{unique}, {deciding}")));
        go(&mut session, json!({ "wanted": "2030-01-01T12:00:00+02:00" })).unwrap();
        let granted = session.step(json!({ "step": "answer", "command": "claimed", "outcome": { "accepted": null } }));
        assert_eq!(granted.as_ref().is_ok_and(|seen| seen["state"]["n"] == held), is_same, "{held}: {granted:?}");
    }
}

const TIMED: &str = "state: t.object({ n: t.nullable(t.time()), mail: t.string({ format: 'email' }) }), \
    initial: { n: null, mail: '' }, evolve: { set: (state, set) => ({ ...state, ...set }) }";

#[test]
fn a_wrong_time_is_never_stored() {
    let mut session = session(PATIENT, &source("(_, { n }) => set(n)", TIMED));
    assert_eq!(go(&mut session, json!({ "n": "2027-03-01T10:00:00+02:00" })).unwrap()["version"], 1);
    for text in ["2027-03-01", "2027-02-30T10:00:00Z", ""] {
        let error = go(&mut session, json!({ "n": text })).unwrap_err();
        assert!(error.contains("at '/n'") && error.contains("write a time with its offset"), "{error}");
    }
    let refusal = warnings(&["t.literal('never')", "t.time()"], "").unwrap_err();
    assert!(refusal.contains("no longer allows \"never\""), "{refusal}");
}

#[test]
fn a_replayed_wrong_time_leaves_its_entity_usable() {
    let files = modules(&source("(_, { n }) => set(n)", &format!("{TIMED}, stateVersion: 1, migrate: 'replay'")));
    let kinds = load(&crate::host(PATIENT), files).unwrap();
    let kind = kinds.get("a").unwrap().clone();
    let script = kind.script().unwrap();
    let event = berth_types::event::EventBody { event_type: "set".into(), data: r#"{"n":"31.01.2027"}"#.into() };
    let replayed = script.migrated(&kind.initial(), script.replay(&kind.initial(), &[event]).unwrap()).unwrap().state;
    let state: Value = serde_json::from_slice(&kind.state_json(&replayed).unwrap()).unwrap();

    let mut session = Session::new(kinds, "a", "x").unwrap();
    session.step(json!({ "step": "given-state", "state": state })).unwrap();
    assert_eq!(go(&mut session, json!({ "n": "31.01.2027" })).unwrap()["state"], state);
    go(&mut session, json!({ "n": null })).unwrap();
    go(&mut session, json!({ "n": "31.01.2027" })).unwrap_err();
}
