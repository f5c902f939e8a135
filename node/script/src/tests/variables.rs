//! What a command leaves in a module reaches no other entity silently.

use berth_node_entity::script::{GUARDED_SOURCE, Origin, Origins, STRICT_MODULE};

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
fn a_strict_deployment_of_release_7_keeps_its_rules() {
    // These calls are those that `berth` has added in that release.
    let held = r#"const url = new URL("https://a.example"), late = new Error(), weak = new WeakMap([[url, []]]);
        import{hold as berth$hold,variable as berth$variable}from"berth/strict";berth$hold([()=>url,()=>late,()=>weak,]);"#;
    let is_refused = |code: &str, mark: &str| {
        let mut files = modules(&(kind_with(&format!("() => set({code})"), "") + held));
        files.insert(STRICT_MODULE.to_owned(), mark.to_owned());
        let mut session = Session::new(load(&crate::host(PATIENT), files).unwrap(), "a", "x").unwrap();
        go(&mut session, json!({})).is_err_and(|error| error.contains("cannot change what a module holds"))
    };

    let earlier = "import \"berth/strict\";\n";
    assert!(is_refused(r#"berth$variable("calls",()=>calls,berth$value=>calls=berth$value).value++"#, earlier));
    for code in ["url.pathname = 'b'", "late.detail = 1", "weak.get(url).push(1)"] {
        assert_eq!([earlier, GUARDED_SOURCE].map(|mark| is_refused(code, mark)), [false, true], "{code}");
    }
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
    let _collector = Collector::begin(Occasion::default());
    // Repeating a command changes nothing here, a decoy is rejected, and the first ones agree with each other.
    let decide = "(_, { n }) => (['ann', 'bob'].includes(n) ? set([...seen.add(n)]) : reject('unknown'))";
    let source = kind_with(decide, "") + "const seen = new Set();";
    let host = crate::host(Options { workers: 1, ..DEVELOPMENT });
    let mut session = Session::new(load(&host, modules(&source)).unwrap(), "a", "x").unwrap();
    for _ in 0..3 {
        go(&mut session, json!({ "n": "ann" })).unwrap();
        let lines = kind_log::with(|collected| collected.lines.clone()).unwrap();
        let [warning] = &lines[..] else { panic!("{lines:?}") };
        assert!(warning.text.starts_with("a.ts:5:") && warning.text.contains("the variable seen"), "{warning:?}");
    }
    assert!(go(&mut session, json!({ "n": "bob" })).unwrap_err().contains("a variable of its module"));
}

#[test]
fn the_variables_of_packages_are_left_alone() {
    let package = "var table = [];\n";
    let own = kind_with("(_, { n }) => set(Object.assign(n ? blank : table, [1]))", "") + "var blank = [0];";
    let mut origins = Origins::default();
    origins.mark(0, Origin { file: "tables/index.js", position: None });
    origins.mark(package.len() as u32, Origin { file: "a.ts", position: Some((1, 1)) });
    let kinds = load(&crate::host(PATIENT), origins.with_code(&format!("{package}{own}"))).unwrap();
    let mut session = Session::new(kinds, "a", "x").unwrap();
    assert_eq!(go(&mut session, json!({})).unwrap()["state"]["n"], json!([1]));
    assert!(go(&mut session, json!({ "n": 1 })).unwrap_err().contains("the constant blank"));
}

#[test]
fn a_changed_cache_fails_the_first_command_in_development() {
    let memoized = "const list = ((cache) => (tier) => (cache[tier] ??= { tier, prices: { EUR: 10 } }))({});";
    for (code, message) in [
        // Only a decoy finds these: the repetition assigns nothing, or no result has the cached object.
        ("it.prices[n] ??= 5; return set(it)", "another result"),
        ("it.prices[id] ??= 5; return set(it)", "another result"),
        ("it.prices[n] = 5; return set(structuredClone(it))", "another result"),
        // Only freezing finds these: the decoy is rejected, or overwritten.
        ("if (n !== 'USD') throw reject('unknown'); it.prices[n] = 5; return set(it)", "a cached result"),
        ("it.prices.owner = n; return set(it)", "a cached result"),
    ] {
        let decide = format!(
            "(_, {{ n }}, {{ id }}) => {{ if (!n) throw reject('none'); const it = {{ ...list('usual') }}; {code}; }}"
        );
        let mut session = session(Options { workers: 1, ..DEVELOPMENT }, &(kind_with(&decide, "") + memoized));
        go(&mut session, json!({})).unwrap();
        let error = go(&mut session, json!({ "n": "USD" })).unwrap_err();
        assert!(error.contains(message), "{code}: {error}");
    }
    let harmless = kind_with("(_, { n }) => set([list(n), list('usual').prices])", "") + memoized;
    let mut session = session(DEVELOPMENT, &harmless);
    for tier in ["gold", "gold", "tin", "gold"] {
        assert_eq!(go(&mut session, json!({ "n": tier })).unwrap()["state"]["n"][0]["tier"], tier);
    }
}

#[test]
fn an_order_that_depends_on_other_commands_is_not_stored() {
    let source = kind_with("(_, { n }) => (n ? { reply: turns.reverse().length } : set(turns))", "");
    let reversing = kind_with("() => set(turns.reverse())", "");
    let session = |source: String| session(Options { workers: 1, ..PATIENT }, &(source + "const turns = [1, 2, 3];"));
    let mut own = session(reversing);
    for _ in 0..2 {
        assert!(go(&mut own, json!({})).unwrap_err().contains("a variable of its module"));
    }
    let mut other = session(source);
    go(&mut other, json!({ "n": 1 })).unwrap();
    assert!(go(&mut other, json!({})).unwrap_err().contains("a variable of its module"));
    assert_eq!(go(&mut other, json!({})).unwrap()["state"]["n"], json!([1, 2, 3]));
}

#[test]
fn a_table_may_be_filled_once_with_nothing_of_an_entity() {
    let source = |code| kind_with(&format!("(_, {{ n }}) => {{ {code}; return set(table); }}"), "");
    for options in [PATIENT, DEVELOPMENT].map(|options| Options { workers: 1, ..options }) {
        for (empty, code, filled) in [
            ("[]", "if (table.length === 0) table.push([1], [2])", json!([[1], [2]])),
            ("{}", "table.rate ??= { of: 2 }", json!({ "rate": { "of": 2 } })),
        ] {
            let mut session = session(options, &format!("{}const table = {empty};", source(code)));
            for name in ["ann", "bob", "cy"] {
                assert_eq!(go(&mut session, json!({ "n": name })).unwrap()["state"]["n"], filled);
            }
        }
        for code in ["table[n] = 1", "table.first ??= n", "table.last = n"] {
            let mut session = session(options, &(source(code) + "const table = {};"));
            assert!(go(&mut session, json!({ "n": "ann" })).is_err(), "{code}");
        }
        let mut session = session(
            options,
            &(source("if (n.length === 3) table[n.length] ??= 1; else table.more = 1") + "const table = {};"),
        );
        go(&mut session, json!({ "n": "ann" })).unwrap();
        assert!(go(&mut session, json!({ "n": "cy" })).unwrap_err().contains("the constant table"));
    }
}

#[test]
fn a_table_that_was_filled_from_a_context_reaches_no_other_entity() {
    // No decoy varies the first letter of an id.
    let decide = "(_, { n }, { id }) => { if (n && table.length === 0) table.push(id[0]); return set(table); }";
    for options in [PATIENT, DEVELOPMENT].map(|options| Options { workers: 1, ..options }) {
        let host = crate::host(options);
        let kinds = load(&host, modules(&(kind_with(decide, "") + "const table = [];"))).unwrap();
        let [mut first, mut second] = ["acme", "zeta"].map(|id| Session::new(kinds.clone(), "a", id).unwrap());
        assert_eq!(go(&mut first, json!({ "n": true })).unwrap()["state"]["n"], json!(["a"]));
        assert!(go(&mut second, json!({ "n": false })).unwrap_err().contains("a variable of its module"));
        assert_eq!(go(&mut second, json!({ "n": false })).unwrap()["state"]["n"], json!([]));
    }
}

#[test]
fn each_command_gets_its_own_copy_of_a_default() {
    // These have zod's layout, and loadtests/compatibility/npm runs zod itself.
    let schemas = "const zod = (def) => Object.defineProperty({ '~standard': {} }, '_zod', { value: { def } }); \
        const made = () => ({ list: [] }); \
        const filled = ((it) => zod({ type: 'default', get defaultValue() { return { ...it }; } }))(made()); \
        const caught = ((it) => zod({ type: 'catch', catchValue: () => it }))(made()); \
        const all = zod({ type: 'object', shape: { a: zod({ type: 'array', element: zod({ ...filled._zod.def }) }) } });";
    for value in [
        "filled._zod.def.defaultValue",
        "caught._zod.def.catchValue()",
        "all._zod.def.shape.a._zod.def.element._zod.def.defaultValue",
    ] {
        let source =
            kind_with(&format!("(_, {{ n }}) => {{ const it = {value}; it.list.push(n); return set(it); }}"), "");
        let mut session = session(Options { workers: 1, ..PATIENT }, &(source + schemas));
        for name in ["ann", "bob"] {
            assert_eq!(go(&mut session, json!({ "n": name })).unwrap()["state"]["n"]["list"], json!([name]), "{value}");
        }
    }
}
