//! Schemas of libraries such as zod. A small one stands in for them here, and loadtests/compatibility/npm runs the real
//! ones.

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
fn zod_judges_only_the_bodies_that_it_might_refuse_or_change() {
    let zod = "function small() {
        const like = (def, it) => ({ '~standard': { ...it['~standard'], vendor: 'zod' }, _zod: { def } });
        const json = () => ({ type: 'object', properties: { n: { type: 'number', maximum: 5 } }, required: ['n'] });
        const judge = ({ n }) => (n <= 5 ? { n: -n } : new Error('too large'));
        return like({ type: 'object', shape: { n: like({ type: 'number' }, word()) } }, library(json, judge));
    }";
    let source = kind_with("(_, body) => ({ reply: body })", "commands: { go: small() }") + LIBRARY + zod;
    let mut session = session(PATIENT, &source);

    // Unlike zod, this one negates the number, which shows whether it has run.
    assert_eq!(go(&mut session, json!({ "n": 5 })).unwrap()["reply"], json!({ "n": 5 }));
    assert_eq!(go(&mut session, json!({ "n": 5, "more": 1 })).unwrap()["reply"], json!({ "n": -5 }));
    for body in [json!({ "n": 6 }), json!({})] {
        assert_eq!(go(&mut session, body).unwrap()["refusals"][0]["violations"][0]["detail"], "too large");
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
    // The second state is large, so only its changed parts are checked.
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

/// Two lists of items, whose words count their checks in `calls`. Each event runs a program. The union imitates that of zod.
fn counting_session(state: &str, items: &Value) -> Session {
    let more = format!(
        "state: {state}, initial: {{ is: 'a', list: [], map: {{}} }}, commands: {{ go: t.any() }}, \
         evolve: {{ set: (state, {{ n }}) => void eval(n) }}"
    );
    let decide = "(_, { n }) => ({ events: n.map((program) => set(program).events[0]), reply: calls })";
    let schemas = r#"
function lists() {
  const item = t.object({ word: library(() => ({ type: "string" }), (it) => (calls++, it === "no" ? new Error("no") : it)), text: t.string() });
  return t.object({ is: t.string(), list: t.array(item), map: t.record(item) });
}
function tagged() {
  const form = Object.assign(library(() => ({}), (it) => it), { _zod: { def: { type: "lazy" }, innerType: lists(), propValues: { is: new Set("a") } } });
  return Object.assign(library(() => ({}), (it) => it), { _zod: { def: { type: "union", discriminator: "is", options: [form] } } });
}"#;
    let mut session = session(PATIENT, &(source(decide, &more) + schemas));
    let map: serde_json::Map<_, _> = (0..).map(|at| format!("k{at}")).zip(items.as_array().unwrap().clone()).collect();
    session.step(json!({ "step": "given-state", "state": { "is": "a", "list": items, "map": map } })).unwrap();
    session
}

/// The first item breaks the refinement.
fn items(count: usize) -> Value {
    (0..count)
        .map(|at| json!({ "word": if at == 0 { "no" } else { "yes" }, "text": format!("the text number {at}") }))
        .collect()
}

#[test]
fn only_the_changes_of_all_events_are_checked() {
    let events = ["state.map.x = { word: 'a', text: '' }", "state.list.splice(5, 1)", "state.map.k0.text = ''"];
    for state in ["lists()", "tagged()"] {
        let mut session = counting_session(state, &items(300));
        let mut checks = |events: &[&str]| go(&mut session, json!({ "n": events })).unwrap()["reply"].as_u64().unwrap();
        let before = checks(&events);
        // The two new items, and since one of them is broken, the two old ones.
        assert_eq!(checks(&[]) - before, 4, "{state}");
    }
}

#[test]
fn refinements_judge_large_states_as_small_ones() {
    const PROGRAMS: [&str; 12] = [
        "state.list[0].word = 'yes'",
        "state.list[1].word = 'no'",
        "state.list.push(state.list[0])",
        "state.list.reverse()",
        "state.list.push(state.list.shift())",
        "state.list = state.list.filter((it) => it.word !== 'no')",
        "state.list = [...state.list, { word: 'yes', text: '' }]",
        "state.map.k0.text += '!'",
        "state.map.k0.word = 'yes'",
        "state.map.copy = state.map.k0",
        "delete state.map.copy",
        "state.map = { ...state.map, k1: { word: 'no', text: '' } }",
    ];
    let mut verdicts = Vec::new();
    for (seed, state) in ["lists()", "tagged()"].into_iter().enumerate() {
        let [mut small, mut large] = [20, 150].map(|count| counting_session(state, &items(count)));
        for command in 0..20 {
            let draw = |event| berth_node_entity::ambient::random_value(seed as u128 * 100 + command, event) as usize;
            let events: Vec<_> = (0..=command as u64 % 3).map(|event| PROGRAMS[draw(event) % PROGRAMS.len()]).collect();
            let [expected, found] = [&mut small, &mut large].map(|it| go(it, json!({ "n": events })).is_ok());
            assert_eq!(found, expected, "{state}, command {command}: {events:?}");
            verdicts.push(found);
        }
    }
    assert!(verdicts.contains(&true) && verdicts.contains(&false));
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
