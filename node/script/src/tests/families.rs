//! `run`, `read` and `erase` in scripts, and the families that a deployment may have.

use berth_node_entity::script::{Activity, Code, Engine, Invocation, Pace, Ran, Terms};
use parking_lot::Mutex;

use super::*;
use crate::pool::Pool;

/// The kind `a`, whose command `go` adds up, and its child `a.b`, whose command `go` has this function.
fn family(decide: &str, more: &str) -> String {
    let parent = "(a, { n = 1 }, { principal }) => n < 0 ? reject('negative') : { ...set(a.n + n), reply: [a.n + n, principal] }";
    let child = kind_with(decide, &format!("name: 'a.b', {more}"));
    let (_, child) = child.split_once("\nkind(").unwrap();
    let add = "const add = (run, n) => run({ kind: 'a', id: 'x', command: 'go', body: { n } });";
    format!("{}\n{add}\nkind({child}", kind_with(parent, ""))
}

fn child(host: &Arc<Host>, decide: &str, more: &str) -> Session {
    Session::new(load(host, modules(&family(decide, more))).unwrap(), "a.b", "x/1").unwrap()
}

fn parent_of(session: &mut Session) -> Value {
    session.step(json!({ "step": "look-at", "entity": "a/x" })).unwrap()
}

/// Notes the number of invocations in each round trip.
#[derive(Debug)]
struct Counting(Pool, Arc<Mutex<Vec<usize>>>);

impl Engine for Counting {
    fn options(&self) -> Options {
        self.0.options()
    }

    fn describe(&self, code: &Code) -> Result<String, Failure> {
        self.0.describe(code)
    }

    fn load(&self, code: &Code) -> Result<(), Failure> {
        self.0.load(code)
    }

    fn invoke(&self, code: &Code, invocations: &[Invocation<'_>], pace: Pace) -> Vec<Ran> {
        let results = self.0.invoke(code, invocations, pace);
        // A worker may stop early on a busy machine. Each result that it leaves out costs a round trip later.
        self.1.lock().push(results.iter().filter(|ran| ran.output.is_ok()).count());
        results
    }

    fn activity(&self) -> Activity {
        self.0.activity()
    }
}

#[test]
fn runs_return_replies_in_order() {
    let decide = "(_, { n }, { run, read, randomId }) => {
        const id = randomId(); const replies = [add(run, 2), read('a', 'x'), read('a.b', id), add(run, n)];
        return { ...set(1), reply: replies };
    }";
    let mut session = child(&crate::host(Options { is_development: true, ..PATIENT }), decide, "");
    let reply = json!([[2, "entity:a.b/x/1"], { "n": 2 }, null, [5, "entity:a.b/x/1"]]);
    assert_eq!(go(&mut session, json!({ "n": 3 })).unwrap()["reply"], reply);
    let rejected = go(&mut session, json!({ "n": -1 })).unwrap();
    assert_eq!((&rejected["refusals"][0]["code"], &rejected["version"]), (&json!("negative"), &json!(1)));
    assert_eq!(parent_of(&mut session), json!({ "n": 5 }));
}

#[test]
fn a_worker_resumes_the_asking_decision() {
    let trips = Arc::new(Mutex::new(Vec::new()));
    let host = Host::new(Arc::new(Counting(Pool::new(PATIENT), trips.clone())));
    let mut session = child(&host, "(_, __, { run }) => set([add(run, 1)[0], add(run, 1)[0]])", "");
    let has_resumed_both = (1..=20).any(|round| {
        trips.lock().clear();
        assert_eq!(go(&mut session, json!({})).unwrap()["state"]["n"], json!([2 * round - 1, 2 * round]));
        *trips.lock() == [1, 2, 2]
    });
    assert!(has_resumed_both, "{trips:?}");
}

#[test]
fn mistakes_with_relatives_fail_the_command() {
    let decide = "(_, { n }, { run, read }) => [
        () => { try { add(run, 1); } catch { return set('caught'); } return set('answered'); },
        () => { try { run({ kind: 'a', id: 'x', comand: 'go' }); } catch {} return set(0); },
        () => { add(run, calls++); return set(0); },
        () => { if (calls++ % 2 === 1) read('a', 'x'); return set(0); },
        () => { run({ kind: 'a', id: 'y', command: 'go' }); return set(0); },
        () => { run({ kind: 'a.b', id: 'x/1', command: 'go' }); return set(0); },
        () => { read('a', undefined); return set(0); },
        () => ({ erase: true }),
    ][n]()";
    let mut session = child(&crate::host(Options { workers: 1, ..PATIENT }), decide, "");
    assert_eq!(go(&mut session, json!({ "n": 0 })).unwrap()["state"]["n"], "answered");
    let expected = [
        "unknown member comand",
        "something else",
        "something else",
        "another family",
        "cycle",
        "as strings",
        "`erasing`",
    ];
    for (n, expected) in (1..).zip(expected) {
        // The fourth function reads in every other attempt.
        let error = go(&mut session, json!({ "n": n })).and_then(|_| go(&mut session, json!({ "n": n }))).unwrap_err();
        assert!(error.contains(expected), "{n}: {error}");
    }
    assert_eq!(parent_of(&mut session), json!({ "n": 1 }));
}

#[test]
fn a_declared_command_erases() {
    let more = "erasing: ['go'], access: [allow.run(['go'], 'new', { claim: 'c', in: '@a.n' })]";
    let mut session = child(&crate::host(PATIENT), "(_, { n }) => n ? set(n) : { ...set(0), erase: true }", more);
    go(&mut session, json!({ "n": "secret" })).unwrap();
    let erased = go(&mut session, json!({})).unwrap();
    assert_eq!(erased["seenEvents"], json!([{ "type": "berth-deleted", "data": { "erased": true } }]));
    session.step(json!({ "step": "given-relative", "entity": "a/x", "json": r#"{"n":["red"]}"# })).unwrap();
    for (claim, exists) in [("blue", false), ("red", true)] {
        session
            .step(json!({ "step": "caller", "principal": "jwt:b", "roles": ["use"], "claims": { "c": claim } }))
            .unwrap();
        assert_eq!(go(&mut session, json!({ "n": 1 })).unwrap()["exists"], exists);
    }
}

#[test]
fn deployments_keep_families_whole() {
    let (host, whole) = (crate::host(PATIENT), modules(&family("() => set(1)", "")));
    let first = Manifest::compute(&host, &whole, &Registry::new(), None, &[]).unwrap();
    let follow = |source: &str, previous, terms: Terms| {
        let followed = Manifest::follow(&host, &modules(source), &Registry::new(), previous, &terms);
        followed.map(drop).map_err(|failure| failure.message)
    };
    let removing =
        |kinds: &[&str]| Terms { remove: kinds.iter().map(|kind| (*kind).to_owned()).collect(), ..Terms::default() };
    let (older, one) = (|| Terms { has_older_nodes: true, ..Terms::default() }, |more| kind_with("() => set(1)", more));
    assert_eq!(follow("", Some(&first), removing(&["a", "a.b"])), Ok(()));
    for (refused, expected) in [
        (follow(&one("name: 'a.b'"), Some(&first), removing(&["a"])), "remove both, or neither"),
        (follow(&one("name: 'a.b'"), None, Terms::default()), "there is no such kind"),
        (follow(&one("erasing: ['og']"), None, Terms::default()), "its `erasing` names 'og'"),
        (follow(&family("() => ({})", "access: [allow.read({ in: '@a.m' })]"), None, Terms::default()), "'@a.m'"),
        (follow(&one("state: t.object({ n: t.ref('b') }), initial: { n: '' }"), None, Terms::default()), "reference"),
        (follow(&family("() => ({})", ""), None, older()), "needs cluster version 19"),
        (follow(&one("erasing: ['go']"), None, older()), "needs cluster version 19"),
        (follow(&one("access: [allow.read('id', 'anyone')]"), None, older()), "needs cluster version 19"),
    ] {
        assert!(refused.as_ref().is_err_and(|message| message.contains(expected)), "{expected}: {refused:?}");
    }
}

#[test]
fn scenarios_hide_a_deleted_childs_events() {
    let source = family("() => set(1)", "access: [allow.read({ in: '@a.n' })], shownEvents: ['set']");
    let source = source.replacen("t.any() }), initial: { n: 0", "t.string() }), initial: { n: 'jwt:ann'", 1);
    let mut session = Session::new(load(&crate::host(PATIENT), modules(&source)).unwrap(), "a.b", "x/1").unwrap();
    go(&mut session, json!({})).unwrap();
    session.step(json!({ "step": "delete" })).unwrap();
    let seen = session.step(json!({ "step": "caller", "principal": "jwt:ann", "roles": ["use"] })).unwrap();
    assert_eq!([0, 1].map(|at| &seen["seenEvents"][at]["type"]), ["berth-hidden", "berth-deleted"]);
}
