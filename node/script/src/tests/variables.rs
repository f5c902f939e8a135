//! What a command leaves in a module reaches no other entity silently.

use berth_node_entity::script::{Origin, Origins};

use super::*;

const DEVELOPMENT: Options = Options { is_development: true, ..PATIENT };

#[test]
fn development_exposes_variables_of_modules() {
    let is_exposed = |result: Result<Value, String>| result.is_err_and(|it| it.contains("a variable of its module"));
    let copying = "evolve: { set() { const team = { ...empty }; team.n.push(1); return structuredClone(team); } }";
    for source in [
        kind_with("() => set(++calls)", ""),
        kind_with("(_, __, { randomId }) => set([randomId(), ++calls])", ""),
        kind_with("(_, __, { read }) => set(read('a', `${++calls}`))", ""),
        kind_with("() => set(1)", copying) + "const empty = { n: [] };",
    ] {
        assert!(is_exposed(go(&mut session(DEVELOPMENT, &source), json!({}))), "{source}");
        assert!(go(&mut session(PATIENT, &source), json!({})).is_ok());
    }
    // One command leaves a value for another, which has run before.
    let more = "commands: { go: t.object({}), keep: t.object({}) }, decide: { go: () => set(calls), keep: () => set((calls = 7)) }";
    let mut session = session(DEVELOPMENT, &kind_with("null", more));
    go(&mut session, json!({})).unwrap();
    session.step(json!({ "step": "command", "command": "keep", "body": {} })).unwrap();
    assert!(is_exposed(go(&mut session, json!({}))));
}

#[test]
fn caches_and_counters_in_random_ids_are_harmless() {
    for decide in ["() => set((calls ||= 7))", "(_, __, { randomId }) => set(`c${++calls % 10}${randomId()}`)"] {
        let mut session = session(DEVELOPMENT, &kind_with(decide, ""));
        (0..3).for_each(|_| drop(go(&mut session, json!({})).unwrap()));
    }
}

#[test]
fn a_changed_initial_state_reaches_no_other_entity() {
    let more = "initial: (calls = { n: [] }), evolve: { set(_, { n }) { const team = { ...calls }; if (n) team.n.push(n); return team; } }";
    let source = kind_with("(_, { n }) => set(n)", more);
    let mut session = session(PATIENT, &source);
    assert!(go(&mut session, json!({ "n": "ann" })).unwrap_err().contains("structuredClone"));
    assert_eq!(go(&mut session, json!({ "n": 0 })).unwrap()["state"]["n"], json!([]));

    let host = crate::host(PATIENT);
    let kind = load(&host, modules(&source)).unwrap().get("a").unwrap().clone();
    for owner in ["ann", "bob"] {
        let data = json!({ "n": owner }).to_string().into();
        let event = berth_types::event::EventBody { event_type: "set".into(), data };
        let replayed = kind.script().unwrap().replay(&kind.initial(), &[event]).unwrap();
        assert_eq!(kind.state_json(&replayed).unwrap(), json!({ "n": [owner] }).to_string());
    }
    let mut earlier = Session::new(load_earlier(&host, modules(&source)).unwrap(), "a", "x").unwrap();
    assert!(go(&mut earlier, json!({ "n": "ann" })).is_ok());
}

#[test]
fn a_changed_constant_in_a_result_fails_the_first_command() {
    const CONSTANTS: &str = "const other = 1, blank = { list: [], map: { inner: {} }, flags: [0, 1] };";
    let evolving = |code| {
        (
            "set(n)",
            format!("evolve: {{ set(state, {{ n }}) {{ const it = {{ ...blank }}; {code}; return {{ n: it }}; }} }}"),
        )
    };
    for (decide, more) in [
        evolving("if (n && !it.list.includes(n)) it.list.push(n)"),
        evolving("if (n) it.map.inner[n] = true"),
        evolving("if (n) it.flags[0] = 1"),
        // A draft in the list keeps it from being written natively.
        evolving("if (n) it.list.push(state.n)"),
        ("set(Object.assign(blank.map, n && { n }))", String::new()),
        ("({ reply: [1e300 * !!n, Object.assign(blank, n && { n })] })", String::new()),
    ] {
        let source = kind_with(&format!("(_, {{ n }}) => {decide}"), &more) + CONSTANTS;
        for (options, count) in [(PATIENT, 1), (PATIENT, 5000), (DEVELOPMENT, 1)] {
            let mut session = session(options, &source);
            let json = json!({ "n": vec![0; count] }).to_string();
            session.step(json!({ "step": "given-state", "state": null, "json": json })).unwrap();
            let error = go(&mut session, json!({ "n": "ann" })).unwrap_err();
            assert!(error.contains("a changed part of the constant blank"), "{source}: {error}");
            assert!(!go(&mut session, json!({ "n": 0 })).unwrap().to_string().contains("ann"), "{source}");
        }
    }
}

#[test]
fn a_changed_constant_fails_neither_a_replay_nor_an_earlier_deployment() {
    let more = "evolve: { set(_, { n }) { const team = { ...blank }; team.n.push(n); return team; } }";
    let (host, files) =
        (crate::host(PATIENT), modules(&(kind_with("(_, { n }) => set(n)", more) + "var blank = { n: [] };")));
    let kind = load(&host, files.clone()).unwrap().get("a").unwrap().clone();
    for owner in ["ann", "bob"] {
        let event =
            berth_types::event::EventBody { event_type: "set".into(), data: json!({ "n": owner }).to_string().into() };
        let replayed = kind.script().unwrap().replay(&kind.initial(), &[event]).unwrap();
        assert_eq!(kind.state_json(&replayed).unwrap(), json!({ "n": [owner] }).to_string());
    }
    let mut earlier = Session::new(load_earlier(&host, files).unwrap(), "a", "x").unwrap();
    assert!(go(&mut earlier, json!({ "n": "ann" })).is_ok());
}

#[test]
fn shared_constants_and_caches_stay_usable() {
    let constants = "const plans = [3, 1, 2], memo = {}, lazy = { get n() { throw 1; } }, \
        { proxy, revoke } = Proxy.revocable({}, {}), gone = proxy; revoke();";
    let decide = "(_, { n }) => set([plans.sort(), (memo[n] ??= { twice: n * 2 })])";
    for options in [PATIENT, DEVELOPMENT] {
        let mut session = session(options, &(kind_with(decide, "") + constants));
        for n in [1, 2, 1] {
            assert_eq!(
                go(&mut session, json!({ "n": n })).unwrap()["state"]["n"],
                json!([[1, 2, 3], { "twice": n * 2 }])
            );
        }
    }
}

#[test]
fn development_names_a_changed_variable_at_once() {
    // Repeating a command changes nothing here, and the first ones agree with each other.
    let source = kind_with("(_, { n }) => set([...seen.add(n)])", "") + "const seen = new Set();";
    let host = crate::host(Options { workers: 1, ..DEVELOPMENT });
    let mut session = Session::new(load(&host, modules(&source)).unwrap(), "a", "x").unwrap();
    for _ in 0..3 {
        go(&mut session, json!({ "n": "ann" })).unwrap();
        let [warning] = &host.output(0)[..] else { panic!("{:?}", host.output(0)) };
        assert!(warning.text.starts_with("a.ts:5:") && warning.text.contains("the variable seen"), "{warning:?}");
    }
    assert!(go(&mut session, json!({ "n": "bob" })).unwrap_err().contains("a variable of its module"));
}

#[test]
fn the_variables_of_packages_are_left_alone() {
    let package = "var table = [];\n";
    let own = kind_with("(_, { n }) => set(Object.assign(n ? blank : table, [1]))", "") + "var blank = [];";
    let mut origins = Origins::default();
    origins.mark(0, Origin { file: "tables/index.js", position: None });
    origins.mark(package.len() as u32, Origin { file: "a.ts", position: Some((1, 1)) });
    let kinds = load(&crate::host(PATIENT), origins.with_code(&format!("{package}{own}"))).unwrap();
    let mut session = Session::new(kinds, "a", "x").unwrap();
    assert_eq!(go(&mut session, json!({})).unwrap()["state"]["n"], json!([1]));
    assert!(go(&mut session, json!({ "n": 1 })).unwrap_err().contains("the constant blank"));
}
