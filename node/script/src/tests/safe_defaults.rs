//! Mistakes that would give a wrong result in silence fail in production too. Deployments of release 0.7.0 keep running.

use berth_node_entity::script::{GUARDED_SOURCE, STRICT_MODULE};

use super::*;

fn guarded(source: &str) -> Result<Session, Failure> {
    let mut files = modules(source);
    files.insert(STRICT_MODULE.to_owned(), GUARDED_SOURCE.to_owned());
    Ok(Session::new(load(&crate::host(PATIENT), files)?, "a", "x").unwrap())
}

#[test]
fn a_change_of_the_state_without_an_event_fails() {
    let source = kind_with("(state, { n }) => typeof n === 'string' ? (eval(n), { reply: 1 }) : set(n)", "");
    // The larger state is a draft.
    for count in [3, 300] {
        let items: Vec<_> = (0..count).map(|id| json!({ "id": id, "tags": ["x".repeat(30)] })).collect();
        let [mut current, mut stored] = [guarded(&source).unwrap(), session(PATIENT, &source)];
        for session in [&mut current, &mut stored] {
            go(session, json!({ "n": { "items": items, "name": "a" } })).unwrap();
        }

        for change in [
            "state.n.name = 'b'",
            "state.n.other = 1",
            "delete state.n.name",
            "state.n.items.push(1)",
            "state.n.items.pop()",
            "state.n.items.reverse()",
            "state.n.items[1] = state.n.items[2]",
            "state.n.items[2].tags[0] = 'y'",
            "state.n.items.find((item) => item.id === 2).id++",
            "state.n.items.forEach((item) => item.id === 1 && item.tags.push('y'))",
            "state.n.items[0].tags = state",
        ] {
            let error = go(&mut current, json!({ "n": change })).unwrap_err();
            assert!(error.contains("has changed its state and returned no event"), "{count}, {change}: {error}");
            assert_eq!(go(&mut stored, json!({ "n": change })).unwrap()["reply"], 1, "{count}, {change}");
        }
        for harmless in [
            "state.n.items[2].tags[0]",
            "JSON.stringify(state)",
            "state.n.name = 'a'",
            "state.n.items.toReversed()",
            "state.n.items.sort((a, b) => a.id - b.id)",
            "structuredClone(state).n.items.pop()",
        ] {
            assert_eq!(go(&mut current, json!({ "n": harmless })).unwrap()["reply"], 1, "{count}, {harmless}");
        }
    }
}

#[test]
fn a_comparison_with_today_fails_in_production() {
    let is_today = "new Date(n).toDateString() === new Date().toDateString()";
    let evolve = format!("evolve: {{ set: (_, {{ n }}) => ({{ n: {is_today} }}) }}");
    let mut session = guarded(&kind_with("(_, { n }) => set(Date.now() - n)", &evolve)).unwrap();
    let error = go(&mut session, json!({ "n": 0 })).unwrap_err();
    assert!(error.contains("the result depends on the clock"), "{error}");
    assert_eq!(go(&mut session, json!({ "n": 200_000_000 })).unwrap()["state"]["n"], false);
}

#[test]
fn a_module_cannot_read_the_clock_while_it_loads() {
    let source = kind_with("() => set(started)", "") + "const started = Date.now();";
    let failure = guarded(&source).err().unwrap().to_string();
    assert!(failure.contains("Date.now() has no time while modules load"), "{failure}");
}
