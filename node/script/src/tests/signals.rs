//! The declarations of presence and broadcasts.

use berth_node_entity::script::Terms;

use super::*;

const SIGNALS: &str = "presence: t.object({ x: t.number() }), broadcasts: { cheer: t.string({ maxLength: 3 }) }";
const RULE: &str = "access: [allow.signal('id')]";

fn one(more: &str) -> Modules {
    modules(&kind_with("() => set(1)", more))
}

#[test]
fn values_must_fit_their_schemas() {
    let library = "{ '~standard': { vendor: 'small', validate: (value) => ({ value }), \
                   jsonSchema: { input: () => ({}), output: () => ({ type: 'object', properties: { x: { type: 'number' } } }) } } }";
    for more in [SIGNALS.to_owned(), format!("{SIGNALS}, presence: {library}")] {
        let kinds = load(&crate::host(PATIENT), one(&more)).unwrap();
        let signals = kinds.get("a").unwrap().signals().unwrap();
        assert_eq!((signals.check(None, r#"{"x":1}"#), signals.check(Some("cheer"), r#""abc""#)), (Ok(()), Ok(())));
        for (broadcast, json, expected) in [
            (None, r#"{"x":"1"}"#, "at '/x'"),
            (None, r#"{"x":1,"user":"jwt:ann"}"#, "user"),
            (None, r#"{"x":"1","x":1}"#, "two fields"),
            (None, &"[".repeat(500), "nested deeper"),
            (Some("cheer"), r#""abcd""#, "invalid"),
            (Some("boo"), "1", "the kind has: cheer"),
        ] {
            let refusal = signals.check(broadcast, json).unwrap_err();
            assert!(refusal.contains(expected), "{json}: {refusal}");
        }
    }
}

#[test]
fn the_stored_declarations_stay_the_same() {
    let host = crate::host(PATIENT);
    let stored = |more: &str| {
        let manifest = Manifest::compute(&host, &one(more), &Registry::new(), None, &[]).unwrap();
        let kind = serde_json::to_value(&manifest.kinds["a"]).unwrap();
        ["presence", "broadcasts", "access"].map(|member| kind.get(member).map_or_default(Value::to_string))
    };
    let sample = [r#"{"type":"number"}"#, r#"{"cheer":{"type":"boolean"}}"#, r#"[{"action":"signal","who":"id"}]"#];
    assert_eq!(stored(&format!("presence: t.number(), broadcasts: {{ cheer: t.boolean() }}, {RULE}")), sample);
    assert_eq!(stored(""), ["", "", "[]"]);
}

#[test]
fn deployments_refuse_mistaken_declarations() {
    let host = crate::host(PATIENT);
    for (more, expected) in [
        (RULE, "allow.signal, but the kind declares neither"),
        ("presence: {}, access: [allow.signal('new')]", "uses \"new\""),
        ("presence: {}, access: [allow.signal({ in: 'm' })]", "names 'm'"),
        ("broadcasts: { Cheer: {} }", "'Cheer' is not named"),
        ("broadcasts: ['cheer']", "broadcasts of the kind a must be an object"),
        ("presence: { type: 'numbr' }", "the schema of its presence is invalid"),
    ] {
        let failure = Manifest::follow(&host, &one(more), &Registry::new(), None, &Terms::default()).unwrap_err();
        assert!(failure.message.contains(expected), "{more}: {}", failure.message);
    }
}

#[test]
fn deployments_tell_what_changes() {
    let (host, rust) = (crate::host(PATIENT), Registry::new());
    let first = Manifest::compute(&host, &one(&format!("{SIGNALS}, {RULE}")), &rust, None, &[]).unwrap();
    let (_, changes) =
        Manifest::follow(&host, &one("presence: t.boolean()"), &rust, Some(&first), &Terms::default()).unwrap();
    let texts: Vec<_> = changes.iter().map(|change| change.text.as_str()).collect();
    assert_eq!(
        texts,
        ["changed: access, broadcasts, presence", "open pages may send signals that are refused now: cheer, presence"]
    );
    assert!(Manifest::compute(&host, &modules(""), &rust, Some(&first), &["a".to_owned()]).is_ok());
}
