//! Equal schemas behave alike, whether they are inline, behind references or from a library, and so do all spellings of a path.
//! loadtests/compatibility/npm has the same with zod and a cluster.

use berth_node_entity::erased::Kind;
use berth_node_entity::testing::parts::generate_body;
use berth_types::event::EventBody;
use berth_types::key::EntityKey;

use super::*;

/// Each way turns a function that builds a schema from its `part`s into a schema.
const WAYS: [&str; 3] = ["inline", "referring", "library"];
const PRELUDE: &str = r#"import { allow, kind, t } from "berth";
const inline = (build) => build((part) => part);
function referring(build) {
  const $defs = {};
  const refer = (part) => { const name = `a part ${Object.keys($defs).length}`; $defs[name] = part; return { $ref: `#/$defs/${encodeURI(name)}` }; };
  return { ...build(refer), $defs };
}
function library(build) {
  const json = () => referring(build);
  return { "~standard": { vendor: "small", validate: (value) => ({ value }), jsonSchema: { input: json, output: json } } };
}
"#;

/// The kind `org`, whose users have the further fields `added`. `more` replaces or adds members.
fn source(way: &str, added: &str, more: &str) -> String {
    format!(
        "{PRELUDE}
const state = {way}((part) => {{
  const user = part(t.object({{ name: part(t.string()), pin: t.integer(), {added} }}));
  const line = part(t.object({{ sku: t.string(), cost: t.integer(), buyer: user }}));
  return t.object({{ owner: t.nullable(user), members: part(t.array(t.string())), lines: part(t.array(line)) }});
}});
kind({{ name: 'org', state, initial: {{ owner: null, members: [], lines: [] }}, commands: {{ put: state }}, events: {{ put: state }},
  decide: {{ put: (_, data) => ({{ events: [{{ type: 'put', data }}] }}) }}, evolve: {{ put: (_, data) => data }}, {more} }});"
    )
}

fn state() -> Value {
    let line = json!({ "sku": "tea", "cost": 3, "buyer": { "name": "bob", "pin": 2 } });
    json!({ "owner": { "name": "ann", "pin": 1 }, "members": ["cat"], "lines": [line] })
}

/// The kinds after deploying each source in turn.
fn deploy(terms: &Terms, sources: &[String]) -> Result<Registry, String> {
    let (host, mut last) = (crate::host(PATIENT), None::<Deployment>);
    for source in sources {
        let (modules, previous) = (modules(source), last.as_ref().map(|last| &last.manifest));
        let followed = Manifest::follow(&host, &modules, &Registry::new(), previous, terms);
        let (manifest, _) = followed.map_err(|failure| failure.to_string())?;
        last = Some(Deployment::decode(&Deployment { number: 1, time_micros: 1, modules, manifest }.encode()).unwrap());
    }
    Ok(Registry::new().with_deployment(&last.unwrap(), Some(&host)).unwrap())
}

fn readers(kind: &dyn Kind, id: &str) -> Vec<String> {
    let (key, state) = (EntityKey::new(kind.name(), id).unwrap(), state().to_string());
    let ancestors = [(EntityKey::new("org", "x").unwrap(), state.clone().into())];
    kind.access().unwrap().readers().list(&key, Some(state.as_bytes()), &ancestors, None).principals
}

#[test]
fn every_feature_takes_every_schema_and_spelling() {
    let bought = json!({ "lines": [{ "buyer": { "name": "bob" } }] });
    for (spellings, canonical, shown, reader) in [
        (&["owner.name"][..], "owner.name", json!({ "owner": { "name": "ann" } }), "ann"),
        (&["members", "members[]"], "members[]", json!({ "members": ["cat"] }), "cat"),
        (&["lines.sku", "lines[].sku"], "lines[].sku", json!({ "lines": [{ "sku": "tea" }] }), "tea"),
        (&["lines.buyer.name", "lines[].buyer.name"], "lines[].buyer.name", bought, "bob"),
    ] {
        for (way, path) in WAYS.iter().flat_map(|way| spellings.iter().map(move |path| (way, path))) {
            let more = format!(
                "indexes: [{{ on: ['{path}'] }}], shownState: ['{path}'], access: [allow.read({{ in: '{path}' }})]"
            );
            let child = format!(
                "kind({{ name: 'org.note', state: t.null(), initial: null, commands: {{}}, events: {{}}, decide: {{}}, evolve: {{}}, \
                 access: [allow.read({{ in: '@org.{path}' }})] }});"
            );
            let kinds = deploy(&Terms::default(), &[source(way, "", &more) + &child]).unwrap();
            let (org, case) = (kinds.get("org").unwrap(), format!("{way}, {path}"));
            let (access, index) = (org.access().unwrap(), kinds.indexes("org").unwrap().iter().next().unwrap());
            let seen: Value =
                serde_json::from_slice(&access.shown_at(Some(0)).state(state().to_string().as_bytes())).unwrap();
            assert_eq!(seen, shown, "{case}");
            assert_eq!(
                [readers(&**org, "x"), readers(&**kinds.get("org.note").unwrap(), "x/1")],
                [[reader]; 2],
                "{case}"
            );
            assert_eq!(index.definition.on, [canonical], "{case}");
            assert!(access.offers(&index.definition), "{case}");
        }
    }
}

#[test]
fn users_get_the_same_descriptions_and_events() {
    let more = "shownState: ['owner', 'lines.cost'], shownEvents: ['put'], access: [allow.read('anyone')]";
    let results = WAYS.map(|way| {
        let kinds = deploy(&Terms::default(), &[source(way, "", more)]).unwrap();
        let (org, mut data) = (kinds.get("org").unwrap(), state());
        data["owner"]["newer"] = json!(1);
        let access = org.access().unwrap();
        let event =
            access.shown_at(Some(0)).event(EventBody { event_type: "put".into(), data: data.to_string().into() });
        assert_eq!(serde_json::from_slice::<Value>(&event.data).unwrap(), state(), "{way}");
        let all: Value = serde_json::from_slice(org.description()).unwrap();
        let is_valid =
            |seed| org.decode("put", generate_body(&all["commands"]["put"], seed).to_string().as_bytes()).is_ok();
        assert!((0..16).all(is_valid), "{way}");
        let described: Value = serde_json::from_slice(access.description()).unwrap();
        let fields = berth_types::schema::Forms::new(&described["state"]);
        json!([fields.fields(), fields.member("owner").fields(), fields.member("lines").items().fields()])
    });
    assert_eq!(results, [(); 3].map(|()| json!([["lines", "owner"], ["name", "pin"], ["cost"]])));
}

#[test]
fn a_new_field_gets_its_default_in_every_place() {
    let visits = "visits: part(t.integer({ default: 7 }))";
    for way in WAYS {
        let looks = "commands: { go: t.object({}) }, decide: { go: (state) => ({ reply: state }) }";
        let kinds = deploy(&Terms::default(), &[source(way, "", looks), source(way, visits, looks)]).unwrap();
        let mut session = Session::new(kinds, "org", "x").unwrap();
        session.step(json!({ "step": "given-state", "state": state() })).unwrap();
        let seen = go(&mut session, json!({})).unwrap()["reply"].take();
        assert_eq!([&seen["owner"]["visits"], &seen["lines"][0]["buyer"]["visits"]], [7, 7], "{way}");

        for path in ["lines.buyer.visits", "lines[].buyer.visits"] {
            let indexed = source(way, visits, &format!("indexes: [{{ on: ['{path}'] }}]"));
            let kinds = deploy(&Terms::default(), &[source(way, "", ""), indexed]).unwrap();
            let rows = |state: &Value| {
                let state = kinds.get("org").unwrap().state_from_json(state.to_string().as_bytes()).unwrap();
                kinds.indexes("org").unwrap().rows("x", 1, 0, Some(&state))
            };
            assert_eq!(rows(&state()), rows(&seen), "{way}, {path}");
        }
    }
}

#[test]
fn only_a_type_that_contains_itself_is_recursive() {
    let tree = "state: { $ref: '#/$defs/tree', $defs: { tree: t.object({ name: t.string(), kids: t.array({ $ref: '#/$defs/tree' }) }) } }, \
                initial: { name: '', kids: [] }, access: [allow.read('anyone')]";
    let showing = |path| deploy(&Terms::default(), &[source("inline", "", &format!("{tree}, shownState: ['{path}']"))]);
    let kinds = showing("kids[].name").unwrap();
    let seen = kinds
        .get("org")
        .unwrap()
        .access()
        .unwrap()
        .shown_at(Some(0))
        .state(br#"{"name":"a","kids":[{"name":"b","kids":[]}]}"#);
    assert_eq!(seen, r#"{"kids":[{"name":"b"}]}"#);
    assert!(showing("kids").unwrap_err().contains("recursive type"));
}

#[test]
fn a_respelled_field_is_shown_in_earlier_versions() {
    let release = |version, path| {
        let more = format!(
            "stateVersion: {version}, migrate: (old) => old, access: [allow.read('anyone')], shownState: ['{path}']"
        );
        source("inline", "", &more)
    };
    let kinds = deploy(&Terms::default(), &[release(0, "lines[].sku"), release(1, "lines")]).unwrap();
    let seen = kinds.get("org").unwrap().access().unwrap().shown_at(Some(0)).state(state().to_string().as_bytes());
    assert_eq!(seen, r#"{"lines":[{"sku":"tea"}]}"#);
}
