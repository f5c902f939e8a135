//! Follows the advice in refused queries literally, until they are answered.

use berth_node::config::IndexConfig;
use berth_shared::views::release_view::Proposal;
use berth_testkit::TestCluster;
use serde_json::{Value, json};

use super::{Caller, cluster, key};

const MEMBERS: &str = r#"allow.read({ in: "members" })"#;
const MEMBERS_AND_OWNER: &str = r#"allow.read({ in: "members" }), allow.read({ in: "owner" })"#;

/// Deploys the kind `team`, which does not show its members.
async fn deploy(cluster: &TestCluster, access: &str, indexes: &[String]) {
    deploy_with(cluster, access, indexes, ["", ""]).await;
}

/// Like [`deploy`], with further members of the state's schema and of its initial value.
async fn deploy_with(cluster: &TestCluster, access: &str, indexes: &[String], [schema, initial]: [&str; 2]) {
    let source = format!(
        r#"import {{ allow, kind, t }} from "berth";
        const [text, texts] = [t.string(), t.array(t.string())];
        kind({{ name: "team", state: t.object({{ owner: text, topic: text, members: texts, tags: texts, seats: t.record(text), {schema} }}),
            initial: {{ owner: "key:bob", topic: "tea", members: ["key:bob"], tags: ["new"], seats: {{}}, {initial} }},
            commands: {{ open: t.object({{}}) }}, events: {{ opened: t.object({{}}) }},
            decide: {{ open: () => ({{ events: [{{ type: "opened", data: {{}} }}] }}) }}, evolve: {{ opened() {{}} }},
            indexes: [{}], access: [{access}], shownState: ["owner", "topic", "tags"] }});"#,
        indexes.join(", ")
    );
    let accept = vec!["team/read".to_owned()];
    let proposal = Proposal { modules: [("team.js".to_owned(), source)].into(), accept, ..Proposal::default() };
    assert!(cluster.gateways[0].deploy(proposal).await.unwrap().complete);
}

async fn started() -> TestCluster {
    let others = [key("guest", &["use:team:a/"]), key("single", &["read:team:{name}"])];
    let cluster = cluster(others).configure(|config| config.scripts.enabled = true).start().await;
    deploy(&cluster, MEMBERS, &[]).await;
    Caller(&cluster, "server").run("team/a%2F1/open", json!({})).await;
    cluster
}

/// The answer once no index is being built.
async fn ask(caller: Caller<'_>, path: &str) -> Value {
    let request = format!("GET {path}");
    caller.0.until("the indexes are built", async || caller.status(&request).await != 503).await;
    caller.send(&request, &[], "").await.json()
}

/// Returns the codes of the refusals on the way to an answer.
async fn follow(caller: Caller<'_>, access: &str, index: &str, path: &str) -> Vec<String> {
    let mut indexes: Vec<_> = Some(index.to_owned()).filter(|index| !index.is_empty()).into_iter().collect();
    let (mut path, mut codes) = (path.to_owned(), Vec::new());
    loop {
        deploy(caller.0, access, &indexes).await;
        let answer = ask(caller, &path).await;
        let (Some(code), Some(detail)) = (answer["code"].as_str(), answer["detail"].as_str()) else { return codes };
        codes.push(code.to_owned());
        assert!(codes.len() <= 2, "{path}: {codes:?}: {detail}");
        if let Some((_, rest)) = detail.split_once("`indexes`, as ") {
            indexes.push(rest.split_inclusive('}').next().unwrap().to_owned());
            continue;
        }
        let advised = &detail[detail.find("where=").unwrap_or_else(|| panic!("{path}: {detail}"))..];
        let (advised, field) = (advised.split(' ').next().unwrap(), advised.split(':').next().unwrap());
        let (route, parameters) = path.split_once('?').unwrap_or((&path, ""));
        let kept = parameters.split('&').filter(|parameter| !parameter.is_empty() && !parameter.starts_with(field));
        path = format!("{route}?{}", kept.chain([advised]).collect::<Vec<_>>().join("&"));
    }
}

#[tokio::test(start_paused = true)]
async fn the_advice_for_users_leads_to_an_answer() {
    let cluster = started().await;
    let (both, anyone) = (&["forbidden", "no-index"][..], r#"allow.read("anyone"), allow.read({ in: "members" })"#);
    let by_topic = r#"{ on: ["topic", "owner"] }"#;
    for (name, access, index, path, expected) in [
        ("bob", MEMBERS, "", "team?where=topic:eq:tea", both),
        ("bob", MEMBERS, "", "team", both),
        ("bob", MEMBERS, "", "/v1/totals/team?group=topic", both),
        ("bob", MEMBERS, by_topic, "team?order=topic", both),
        ("bob", MEMBERS, "", "team?where=members[]:eq:key:eve", both),
        ("bob", MEMBERS, "", "team?where=members[]:eq:key:bob&order=-@updated", &["no-index"][..]),
        ("bob", MEMBERS_AND_OWNER, "", "team?where=tags[]:eq:new", both),
        ("bob", MEMBERS_AND_OWNER, by_topic, "team?where=owner:eq:key:bob&order=topic", &["no-index"][..]),
        ("bob", anyone, "", "team?where=members[]:eq:key:eve", both),
        ("bob", anyone, "", "team?order=topic", &["no-index"][..]),
        ("guest", MEMBERS, "", "team?order=topic", both),
    ] {
        assert_eq!(follow(Caller(&cluster, name), access, index, path).await, expected, "{path} under {access}");
    }
}

#[tokio::test(start_paused = true)]
async fn no_index_is_advised_where_none_would_help() {
    let cluster = started().await;
    for (name, access, path) in [
        ("bob", r#"allow.read("id")"#, "team?order=topic"),
        ("bob", r#"allow.read("id")"#, "team"),
        ("bob", r#"allow.read({ in: "seats" })"#, "team?order=topic"),
        ("bob", MEMBERS, "team?where=tags[]:eq:new"),
        ("single", MEMBERS, "team?order=topic"),
    ] {
        deploy(&cluster, access, &[]).await;
        let answer = ask(Caller(&cluster, name), path).await;
        let detail = answer["detail"].as_str().unwrap();
        assert!(
            answer["status"] == 403 && (detail.contains("by its id") || detail.contains("by their ids")),
            "{answer}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_ninth_index_must_replace_one() {
    let cluster = started().await;
    let others = ["topic", "@updated", "@tenant", "tags[]"];
    let pairs = others.iter().flat_map(|field| [json!({ "on": [field] }), json!({ "on": [field, "owner"] })]);
    let indexes: Vec<_> = pairs.map(|index| index.to_string()).collect();
    for count in [8, 7] {
        deploy(&cluster, MEMBERS, &indexes[..count]).await;
        let answer = ask(Caller(&cluster, "server"), "team?order=owner").await;
        assert_eq!(answer["detail"].as_str().unwrap().contains("remove one first"), count == 8, "{answer}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_configured_index_finds_the_default_of_a_new_field() {
    let index = IndexConfig { kind: "team".to_owned(), on: vec!["plan".to_owned()], with: Vec::new() };
    let nodes =
        cluster([]).configure(move |config| (config.scripts.enabled, config.indexes) = (true, vec![index.clone()]));
    let cluster = nodes.start().await;
    let server = Caller(&cluster, "server");
    deploy_with(&cluster, MEMBERS, &[], ["plan: t.optional(text)", ""]).await;
    server.run("team/a/open", json!({})).await;
    assert_eq!(ask(server, "team?where=plan:eq:null").await["entities"][0]["id"], "a");
    deploy_with(&cluster, MEMBERS, &[], [r#"plan: t.string({ default: "free" })"#, r#"plan: "free""#]).await;
    assert_eq!(ask(server, "team?where=plan:eq:free").await["entities"][0]["id"], "a");
}
