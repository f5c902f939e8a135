//! `query`, `tryRun`, `parent` and `root` in scripts, and the deployments that may use them.

use berth_node_entity::script::Change;

use super::*;

const INDEXES: &str = r#"indexes: [{ name: "n", on: ["@tenant", "n"] }, { name: "children", on: ["@parent"] }]"#;

/// The kind `a` and its child `a.b`. The command `go` of each runs the code in its body, and stores the value of `keep`.
fn family(more: &str) -> String {
    let decide = "(_, { n }, context) => { const { run, tryRun, read, query } = context; let keep; \
        const on = (id, n) => ({ kind: 'a.b', id: `x/${id}`, command: 'go', body: { n } }); \
        const put = (id, n) => run(on(id, `keep = ${JSON.stringify(n)}`)); \
        const ids = (options) => query('a.b', 'n', options).map((row) => row.id.slice(2)).join(''); \
        const reply = eval(n) ?? null; return keep === undefined ? { reply } : { ...set(keep), reply }; }";
    let child = kind_with(decide, &format!("name: 'a.b', {more}"));
    format!("{}\nkind({}", kind_with(decide, ""), child.split_once("\nkind(").unwrap().1)
}

fn root(options: Options, more: &str) -> Session {
    let mut session = session(options, &family(more));
    reply_to(&mut session, "keep = 0").unwrap();
    session
}

fn reply_to(session: &mut Session, code: &str) -> Result<Value, String> {
    let mut seen = go(session, json!({ "n": code }))?;
    seen["refusals"].get(0).map(ToString::to_string).map_or_else(|| Ok(seen["reply"].take()), Err)
}

#[test]
fn a_script_knows_its_parent_and_root() {
    let code = "[context.parent, context.root, run(on(1, '[context.parent, context.root]'))]";
    assert_eq!(reply_to(&mut root(PATIENT, ""), code), Ok(json!([null, "x", ["x", "x"]])));
    let mut slashed = Session::new(load(&crate::host(PATIENT), modules(&family(""))).unwrap(), "a", "x/y").unwrap();
    assert_eq!(reply_to(&mut slashed, "[context.parent, context.root]"), Ok(json!([null, "x/y"])));
}

#[test]
fn a_query_sees_earlier_commands_and_runs() {
    for is_development in [false, true] {
        let mut session = root(Options { is_development, ..PATIENT }, INDEXES);
        reply_to(&mut session, "put('a', 3); put('b', 1); put('c', 'text'); put('d', null)").unwrap();
        for (code, expected) in [
            ("ids()", json!("dbac")),
            ("ids({ where: { n: { gt: 0, le: 3 } }, descending: true })", json!("ab")),
            (
                "[null, { in: [1, 'text'] }, { in: [] }, { prefix: 'te' }].map((n) => ids({ where: { n } }))",
                json!(["d", "bc", "", "c"]),
            ),
            ("ids({ after: query('a.b', 'n', { limit: 2, after: null })[1].position, limit: 1 })", json!("a")),
            (
                "query('a.b', 'children', { where: { '@parent': context.id }, limit: 1 }).map((it) => [it.id, it.state])",
                json!([["x/a", { "n": 3 }]]),
            ),
            ("[ids(), put('e', 2), put('b', 4), ids()]", json!(["dbac", 2, 4, "deabc"])),
        ] {
            assert_eq!(reply_to(&mut session, code), Ok(expected), "{code}");
        }
    }
}

#[test]
fn times_in_a_query_compare_as_instants() {
    let state = "state: t.object({ n: t.string({ format: 'date-time' }) }), initial: { n: '2040-01-01T00:00:00Z' }";
    let code = "put('a', '2040-06-01T10:00:00+02:00'); put('b', '2040-06-01T09:00:00.000Z'); put('c', '2040-06-01T07:00:00-05:00'); \
        [ids(), ids({ where: { n: { ge: '2040-06-01T09:00:00Z' } } }), ids({ after: query('a.b', 'n')[1].position })]";
    assert_eq!(reply_to(&mut root(PATIENT, &format!("{state}, {INDEXES}")), code), Ok(json!(["abc", "bc", "c"])));
}

#[test]
fn an_ambiguous_bound_fails_the_decision() {
    let state = "state: t.object({ n: t.time() }), initial: { n: '2040-01-01T00:00:00Z' }";
    let code = "put('a', '2040-06-30T12:00:00Z'); ids({ where: { n: { le: '2040-06-30' } } })";
    let error = reply_to(&mut root(PATIENT, &format!("{state}, {INDEXES}")), code).unwrap_err();
    assert!(error.contains("write lt with the next day to include it"), "{error}");
}

#[test]
fn a_tried_rejection_leaves_the_decision_running() {
    for host in [crate::host(Options { workers: 1, is_development: true, ..PATIENT }), crate::simulated_host(PATIENT)] {
        let mut session = Session::new(load(&host, modules(&family(INDEXES))).unwrap(), "a", "x").unwrap();
        let code = r#"keep = put('a', 1); [
            tryRun(on('b', "put('a', 9); put('c', 0); run(on('d', `throw reject('deep')`))")),
            tryRun({ ...on('b', '0'), ifExists: true }),
            tryRun({ ...on('b'), body: { m: 1 } }),
            tryRun(on('b', 'keep = 2; null')),
            ids(),
        ]"#;
        let [deep, absent, invalid] = ["deep", "not-found", "invalid-message"].map(|code| json!({ "rejected": code }));
        assert_eq!(reply_to(&mut session, code), Ok(json!([deep, absent, invalid, { "accepted": null }, "ab"])));
    }
}

#[test]
fn mistakes_in_queries_fail_the_command() {
    let mut session = root(PATIENT, INDEXES);
    for (call, expected) in [
        ("query('a.b', 'm')", r#"no index named "m"; it has: n, children"#),
        ("query('a.b', { limit: 1 })", "the name of an index"),
        ("ids({ order: 'n' })", "unknown member order"),
        ("ids({ where: { m: 1 } })", r#"no field "m""#),
        ("ids({ where: { n: undefined } })", "the condition on n has undefined"),
        ("ids({ where: { n: { lt: undefined } } })", "the condition on n has undefined"),
        ("ids({ where: { n: { lte: 1 } } })", "lte"),
        ("ids({ where: { n: { has: 'word' } } })", "cannot search with has"),
        ("ids({ where: { n: NaN } })", "NaN"),
        ("ids({ where: { n: new Date(0) } })", "an instance of Date"),
        ("ids({ where: [] })", "must be an object"),
        ("ids({ limit: -1 })", "a whole number"),
        ("ids({ descending: 'yes' })", "true or false"),
        ("ids({ after: 7 })", "the position of a row"),
        ("tryRun({ kind: 'a.b', id: 'x/1' })", "tryRun needs a command"),
        ("tryRun(on(1, 'null.x'))", "TypeError"),
    ] {
        let error = reply_to(&mut session, &format!("try {{ {call} }} catch {{}} 0")).unwrap_err();
        assert!(error.contains(expected), "{call}: {error}");
    }
}

#[test]
fn a_script_reaches_each_limit() {
    let mut session = root(PATIENT, INDEXES);
    for (code, limit, name) in [
        ("for (let n = 1; n < COUNT; n++) put(n, n)", 256, "the entities of a command"),
        ("for (let n = 0; n < COUNT; n++) ids({ limit: 1 })", 512, "the runs, reads and queries"),
        ("ids(); ids(); ids(); ids({ limit: COUNT - 3 * 255 })", 1000, "the rows returned to a command"),
        ("context.id === 'x/COUNT' ? 0 : run(on(Number(context.id.slice(2)) + 1, n))", 32, "the nesting of the runs"),
    ] {
        let mut reply = |count: usize| reply_to(&mut session, &code.replace("COUNT", &count.to_string()));
        reply(limit).unwrap();
        let error = reply(limit + 1).unwrap_err();
        assert!(error.contains(name) && error.contains(&format!("the maximum is {limit}")), "{error}");
    }
}

#[test]
fn new_calls_wait_for_the_end_of_an_upgrade() {
    let host = crate::host(PATIENT);
    let earlier = |decide: &str, more: &str| load_earlier(&host, modules(&kind_with(decide, more)));
    let message = load_earlier(&host, modules(r#"import { decimal } from "berth"; decimal.add;"#)).unwrap_err().message;
    assert!(message.contains("'decimal'"), "{message}");
    let mut hidden = Session::new(earlier("(...all) => set(all[2].parent)", "").unwrap(), "a", "x").unwrap();
    assert!(go(&mut hidden, json!({})).unwrap_err().contains("context.parent needs the rules of release 0.4.0"));
}

#[test]
fn a_deployment_warns_of_waiting_commands() {
    let host = crate::host(PATIENT);
    let warnings = |before: &str, after: &str, terms: &Terms| {
        let [before, after] = [before, after].map(|more| load(&host, modules(&family(more))).unwrap());
        let changes = Change::of_named_indexes(&before, &after, terms);
        changes.into_iter().filter(|it| it.is_warning).map(|it| it.text).collect::<Vec<_>>().join("\n")
    };
    let (stored, empty) = (Terms::default(), Terms { stored: Some([].into()), ..Terms::default() });
    let migrated = format!("{INDEXES}, stateVersion: 1, migrate: (old) => old");
    assert!(warnings(INDEXES, &migrated, &stored).starts_with("these named indexes are built anew: children, n."));
    assert!(warnings(INDEXES, "indexes: [{ on: ['@parent'] }]", &stored).ends_with("which go away: children, n"));
    assert_eq!(warnings(INDEXES, &migrated, &empty), "");
    assert_eq!(warnings("indexes: [{ on: ['@tenant', 'n'] }, { on: ['@parent'] }]", INDEXES, &stored), "");
}
