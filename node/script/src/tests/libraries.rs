//! Schemas of libraries such as zod. A small one stands in for them here, and loadtests/npm runs the real ones.

use super::*;

/// `word` trims a text of letters, is "none" by default, and refuses "no". Its pattern lacks the flag `i`, as zod's would.
const LIBRARY: &str = r##"
function library(json, judge) {
  const validate = (given) => { const value = judge(given); return value instanceof Error ? { issues: [value] } : { value }; };
  return { "~standard": { vendor: "small", validate, jsonSchema: { input: json, output: json } } };
}
function word() {
  const json = () => ({ $ref: "#/$defs/word", $defs: { word: { type: "string", pattern: "^[a-z]+$", default: "none" } } });
  return library(json, (text = "none") => (/^(?!no$)[a-z]+$/i.test(text.trim?.() ?? "") ? text.trim() : new Error("say a word")));
}"##;
const WORDS: &str = "commands: { go: t.object({ n: word(), m: t.optional(t.array(t.nullable(word()), { maxItems: 2 })) }) }, \
                     state: t.object({ n: word() }), initial: { n: 'A' }";

/// Reports its type as zod does.
const DATE: &str = "{ '~standard': { vendor: 'zod', validate: (value) => ({ value }), jsonSchema: { input: () => ({}), \
    output: (it) => it.libraryOptions.override({ zodSchema: { _zod: { def: { type: 'date' } } }, jsonSchema: {} }) } } }";

fn source(decide: &str, more: &str) -> String {
    kind_with(decide, &format!("{WORDS}, {more}")) + LIBRARY
}

#[test]
fn the_library_judges_a_clients_body() {
    let mut session = session(PATIENT, &source("(_, { n, m = [] }) => ({ ...set(n), reply: m })", ""));
    assert_eq!(go(&mut session, json!({})).unwrap()["state"]["n"], "none");
    let seen = go(&mut session, json!({ "n": " Hi ", "m": [null, "a "] })).unwrap();
    assert_eq!((&seen["state"]["n"], &seen["reply"]), (&json!("Hi"), &json!([null, "a"])));
    for (body, pointer, detail) in [
        (json!({ "n": "no" }), "/n", "say a word"),
        (json!({ "n": 1 }), "/n", "say a word"),
        (json!({ "m": ["a", "no"] }), "/m/1", "say a word"),
        (json!({ "m": ["a", "b", "c"] }), "/m", "2"),
    ] {
        let seen = go(&mut session, body).unwrap();
        let violation = &seen["refusals"][0]["violations"][0];
        assert!(violation["pointer"] == pointer && violation["detail"].as_str().unwrap().contains(detail), "{seen}");
        assert_eq!(seen["version"], 2);
    }
}

#[test]
fn a_refused_message_rejects_its_sender() {
    let send =
        "(_, { n }) => ({ ...set(n), messages: [{ kind: 'a', id: 'y', command: 'go', body: { n: n.slice(1) } }] })";
    let mut session = session(PATIENT, &source(send, ""));
    assert_eq!(go(&mut session, json!({ "n": "xYes" })).unwrap()["version"], 1);
    let refusal = go(&mut session, json!({ "n": "xno" })).unwrap()["refusals"][0].take();
    assert!(refusal["code"] == "invalid-message" && refusal.to_string().contains("say a word at '/n'"), "{refusal}");
}

#[test]
fn a_stored_state_that_breaks_a_refinement_stays_usable() {
    let more = "state: t.object({ n: t.array(t.object({ word: word(), text: t.string() })), spare: t.array(t.any()) }), \
        initial: { n: [], spare: [] }, commands: { go: t.any() }, evolve: { set: (state, { n }) => void eval(n) }";
    // The second state is large, so only its touched parts are checked.
    for count in [2, 300] {
        let mut session = session(PATIENT, &source("(_, { n }) => set(n)", more));
        let items = |word: &str, count| vec![json!({ "word": word, "text": "a text of some length" }); count];
        let state = json!({ "n": ([items("no", 1), items("yes", count)].concat()), "spare": items("no", count) });
        session.step(json!({ "step": "given-state", "state": null, "json": state.to_string() })).unwrap();
        for (program, is_accepted) in [
            ("state.n[1].word = 'fine'", true),
            ("state.n[0].text = ''; state.n.reverse()", true),
            ("state.n[0].word = 'no'", false),
            ("state.n.push(state.spare[0])", false),
            ("state.n = [...state.n, { word: 'no', text: '' }]", false),
            ("state.n.pop()", true),
        ] {
            assert_eq!(go(&mut session, json!({ "n": program })).is_ok(), is_accepted, "{count}: {program}");
        }
    }
}

#[test]
fn a_stored_state_tells_its_broken_refinements() {
    let files = modules(&source("() => ({})", "state: t.object({ n: t.record(word()) }), initial: { n: {} }"));
    let host = crate::host(PATIENT);
    let [now, earlier] = [load, load_earlier].map(|load| {
        let kind = load(&host, files.clone()).unwrap().get("a").unwrap().clone();
        let state = kind.state_from_json(br#"{"n":{"a":"yes","b":"no"}}"#).unwrap();
        let broken = kind.script().unwrap().broken_refinements(&state, berth_node_entity::Timestamp::from_micros(0));
        broken.unwrap().into_iter().map(|it| format!("{} {}", it.pointer, it.detail)).collect::<Vec<_>>()
    });
    assert_eq!((now, earlier), (vec!["/n/b say a word".to_owned()], vec![]));
}

#[test]
fn production_and_development_run_the_refinements_of_results() {
    for (decide, more, named) in [
        ("() => set('no')", "", "the state after set"),
        ("() => set('no')", "events: { set: t.object({ n: word() }) }", "the event set"),
        ("() => ({ reply: 'no' })", "reply: word()", "the reply"),
    ] {
        let source = source(decide, more);
        for is_development in [false, true] {
            let error = go(&mut session(Options { is_development, ..PATIENT }, &source), json!({})).unwrap_err();
            assert!(error.contains(named) && error.contains("say a word"), "{error}");
        }
        let earlier = load_earlier(&crate::host(PATIENT), modules(&source)).unwrap();
        assert!(go(&mut Session::new(earlier, "a", "x").unwrap(), json!({})).is_ok());
    }
    let error = go(&mut session(PATIENT, &source("() => set(1)", "")), json!({})).unwrap_err();
    assert!(error.contains("does not fit its schema at '/n'"), "{error}");
}

#[test]
fn clients_get_plain_json_schema() {
    let clock = "events: { set: library(() => ({ default: Date.now() }), (it) => it) }";
    let kinds = load(&crate::host(PATIENT), modules(&source("() => set('a')", clock))).unwrap();
    let described: Value = serde_json::from_slice(kinds.get("a").unwrap().description()).unwrap();
    let (body, state) = (&described["commands"]["go"], &described["state"]);
    assert_eq!(body["properties"]["n"], json!({ "type": "string", "pattern": "^[a-z]+$", "default": "none" }));
    assert_eq!(state["properties"]["n"], json!({ "type": "string", "default": "none" }));
    assert_eq!(
        [&body["required"], &state["required"], &described["events"]["set"]],
        [&json!([]), &json!(["n"]), &json!({})]
    );
}

#[test]
fn unusable_schemas_are_refused() {
    for (more, cause) in [
        ("initial: { n: 'no' }", "the initial state of the kind a does not fit its schema at '/n'"),
        ("reply: t.union([word(), t.integer()])", "use the library's own union"),
        ("events: { set: { n: word() } }", "write t.object({ n"),
        (format!("events: {{ set: t.object({{ at: {DATE} }}) }}").as_str(), "at in the event set has the type date"),
        ("reply: { '~standard': { vendor: 'valibot', validate() {} } }", "toStandardJsonSchema"),
    ] {
        let failure = load(&crate::host(PATIENT), modules(&source("() => ({})", more))).unwrap_err().to_string();
        assert!(failure.starts_with("a.ts:") && failure.contains(cause), "{failure}");
    }
}
