//! Workers that run relatives from the states that they keep. `node/shard/tests/executor/guesses.rs` has them behind an executor.

use berth_node_entity::EntityKey;

use super::families::{nesting_kinds, reply_to};
use super::*;
use crate::pool::Pool;

/// Defines `on(id, code)`, which has a sibling run that code.
const ON: &str = "const on = (id, n) => run({ kind: 'a.b', id: `x/${id}`, command: 'go', body: { n } });";

/// A session with one worker, in which the siblings `x/2` and `x/3` have the version 1 and the state `{"n":1}`.
struct Family {
    pool: Arc<Pool>,
    host: Arc<Host>,
    kinds: Registry,
    session: Session,
}

impl Family {
    fn new(options: Options) -> Self {
        let pool = Arc::new(Pool::new(Options { workers: 1, ..options }));
        let host = Host::new(pool.clone());
        let kinds = nesting_kinds(&host);
        let session = Session::new(kinds.clone(), "a.b", "x/1").unwrap();
        let mut family = Self { pool, host, kinds, session };
        family.run("on(2, '0'); on(3, '0')");
        family
    }

    /// Tells the worker that a sibling has this version and this value.
    fn note(&self, id: u32, version: u64, n: u64) {
        self.note_since(self.host.erasures(), id, version, n);
    }

    fn note_since(&self, erasures: u64, id: u32, version: u64, n: u64) {
        let (kind, key) = (self.kinds.get("a.b").unwrap(), EntityKey::new("a.b", &format!("x/{id}")).unwrap());
        let state = kind.state_from_json(json!({ "n": n }).to_string().as_bytes()).unwrap();
        let note = kind.script().unwrap().note(&key, Some((version, &state)), true).unwrap();
        self.host.remember(erasures, vec![note]);
    }

    /// Returns the reply, and the number of trips to the worker.
    fn run(&mut self, code: &str) -> (Value, u64) {
        let before = self.pool.requests();
        let reply = reply_to(&mut self.session, &format!("{ON} {code}")).unwrap();
        (reply, self.pool.requests() - before)
    }
}

#[test]
fn known_relatives_take_one_trip() {
    let seen = "[_, context.version, context.principal, context.now, randomId()]";
    let code = format!("[read('a.b', 'x/3'), on(2, {}), randomId()]", json!(format!("{ON} [on(3, '{seen}'), {seen}]")));
    let (mut guessing, mut waiting) = (Family::new(PATIENT), Family::new(PATIENT));
    guessing.note(2, 1, 1);
    guessing.note(3, 1, 1);

    let (reply, trips) = waiting.run(&code);
    assert_eq!(trips, 4);
    assert_eq!(guessing.run(&code), (reply, 1));
}

#[test]
fn a_relative_is_guessed_only_until_it_has_run() {
    let mut family = Family::new(PATIENT);
    family.note(2, 1, 1);
    assert_eq!(family.run("[on(2, 'context.version'), on(2, 'context.version')]"), (json!([1, 2]), 2));
}

#[test]
fn expected_creations_take_no_trip() {
    let mut family = Family::new(PATIENT);
    family.note(2, 1, 1);
    let trips: Vec<_> = (10..16).map(|id| family.run(&format!("on({id}, '0')")).1).collect();
    assert_eq!(trips, [2, 2, 2, 2, 1, 1]);

    assert_eq!(family.run("on(3, '[_.n, context.version]')").0, json!([1, 1]), "it exists, against the guess");
    assert_eq!(family.run("on(20, '0')").1, 2);
}

#[test]
fn steps_from_stale_states_leave_no_trace() {
    let _collector = Collector::begin(Occasion::default());
    let chain = "{ let all = [1].values(); for (let n = 0; n < 150_000; n++) all = all.filter(Boolean); all.next() }";
    for stale in [";", "null.x;", "throw reject('stale');", "new Uint8Array(1 << 27);", "read('a', 'x');", chain] {
        let mut family = Family::new(PATIENT);
        family.note(2, 1, 7);
        let inner = json!(format!("console.log(_.n); if (_.n === 7) {stale} _.n"));
        let code = format!("console.log('begun'); const n = on(2, {inner}); console.log(n + 1); n");
        assert_eq!(family.run(&code).0, json!(1), "{stale}");

        let lines: Vec<_> = kind_log::take_lines().into_iter().map(|line| line.text).collect();
        assert_eq!(lines, ["begun", "1", "2"], "{stale}");
    }
}

#[test]
fn a_stale_read_costs_the_command_no_time() {
    let mut family = Family::new(Options { time_max: Duration::from_millis(300), ..PATIENT });
    family.note(2, 1, 7);
    assert_eq!(family.run("while (read('a.b', 'x/2').n === 7) for (;;); on(3, '5')").0, json!(5));
}

#[test]
fn a_worker_that_keeps_guessing_wrong_mostly_waits() {
    let mut family = Family::new(PATIENT);
    family.note(2, 1, 7);
    let runs = (0..40).map(|_| family.run("calls++; read('a.b', 'x/2'); calls").0.as_u64().unwrap()).max().unwrap();
    assert!((41..48).contains(&runs), "40 decisions have run {runs} times");
}

#[test]
fn states_go_with_an_erasure() {
    let mut family = Family::new(PATIENT);
    family.note(2, 1, 1);
    assert_eq!(family.run("read('a.b', 'x/2')").1, 1);

    let before = family.host.erasures();
    family.host.forget("a.b/x/2");
    family.note_since(before, 2, 1, 1);
    family.note(3, 1, 1);
    assert_eq!([family.run("read('a.b', 'x/2')").1, family.run("read('a.b', 'x/3')").1], [2, 1]);
}
