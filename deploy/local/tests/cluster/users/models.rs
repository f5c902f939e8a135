//! The tools of `/mcp`, as the models and frameworks of large providers use them. `loadtests/scenarios/agents` runs the
//! frameworks.

use berth_shared::views::deployment_view::Upload;
use berth_testkit::TestCluster;
use serde_json::{Value, json};

use super::{Caller, key};

const TICKET: &str = r#"
import { kind, t } from "berth";
const change = (_, data) => ({ events: [{ type: "changed", data }] });
const pay = t.union([t.object({ card: t.string() }), t.object({ iban: t.string() })]);
export default kind({
  name: "NAME",
  state: t.any(),
  initial: {},
  commands: {
    edit: t.object({
      title: t.optional(t.string()),
      priority: t.optional(t.integer({ minimum: 1 })),
      owner: t.optional(t.nullable(t.string())),
    }),
    rate: t.object({ stars: t.enum([1, 2, 3]), pay: t.optional(pay) }),
    close: t.object({}),
  },
  events: { changed: t.any() },
  decide: { edit: change, rate: change, close: (state) => change(state, { closed: true }) },
  evolve: { changed: (state, data) => ({ ...state, ...data }) },
});"#;

async fn deploy(cluster: &TestCluster, kinds: &[&str], source: &str) {
    let modules = kinds.iter().map(|kind| (format!("{kind}.js"), source.replace("NAME", kind))).collect();
    assert!(cluster.gateways[0].deploy(Upload { modules, remove: Vec::new() }).await.unwrap().complete);
}

/// Serves `TICKET` under each of these names. Each caller may send `requests_max` requests in an hour; 0 is unlimited.
async fn start(kinds: &[&str], requests_max: u32) -> TestCluster {
    let mut gateway = berth_gateway::Config::default();
    gateway.auth.keys = vec![key("agent", &["write"]), key("acme", &["write:*:acme/"])];
    gateway.mcp.kinds = kinds.iter().map(ToString::to_string).collect();
    (gateway.rate_limit.requests, gateway.rate_limit.window) = (requests_max, "1h".parse().unwrap());
    // The engine's limit is in real time, which a busy machine could use up.
    let nodes = TestCluster::nodes(1)
        .configure(|config| (config.scripts.enabled, config.scripts.time_max) = (true, "5s".parse().unwrap()));
    let cluster = nodes.with_gateway_config(gateway).start().await;
    deploy(&cluster, kinds, TICKET).await;
    cluster
}

async fn schema(caller: Caller<'_>, tool: &str) -> Value {
    let list = caller.rpc("/mcp", "tools/list", json!({})).await.json();
    list["result"]["tools"].as_array().unwrap().iter().find(|one| one["name"] == tool).unwrap()["inputSchema"].clone()
}

/// The arguments of a model in strict mode: it gives each property that it does not want the least value that fits.
fn filled(schema: &Value, wanted: &Value) -> Value {
    if let Some(properties) = schema["properties"].as_object() {
        let member = |(name, inner): (&String, &Value)| {
            (name.clone(), wanted.get(name).cloned().unwrap_or_else(|| filled(inner, wanted)))
        };
        return properties.iter().map(member).collect();
    }
    match schema["type"].as_str() {
        Some("string") => json!(""),
        Some("array") => json!([]),
        Some("integer") => json!(schema["minimum"].as_u64().unwrap_or(0)),
        _ => schema["anyOf"][0]["enum"][0].clone(),
    }
}

async fn call_strictly(caller: Caller<'_>, tool: &str, wanted: Value) -> Value {
    let schema = schema(caller, tool).await;
    let arguments = filled(&schema, &wanted);
    assert!(jsonschema::is_valid(&schema, &arguments), "{arguments}");
    caller.call(tool, arguments).await
}

#[tokio::test(start_paused = true)]
async fn a_strict_model_can_leave_arguments_out() {
    let cluster = start(&["ticket"], 0).await;
    let agent = Caller(&cluster, "agent");
    agent.run("ticket/a/edit", json!({ "title": "Lamp", "priority": 5, "owner": "ann" })).await;
    let edit = json!({ "id": "a", "version": 1, "title": "Desk", "idempotencyKey": "k" });
    call_strictly(agent, "ticket_edit", edit.clone()).await;
    assert_eq!(call_strictly(agent, "ticket_edit", edit).await["replayed"], true);
    let current = call_strictly(agent, "get", json!({ "kind": "ticket", "id": "a" })).await;
    assert_eq!(current["state"], json!({ "title": "Desk", "priority": 5, "owner": "ann" }));
    let past = call_strictly(agent, "get", json!({ "kind": "ticket", "id": "a", "version": 1 })).await;
    assert!(past["note"].is_string() && current["note"].is_null(), "{past}");
    let history = call_strictly(agent, "history", json!({ "kind": "ticket", "id": "a" })).await;
    assert_eq!(history["events"].as_array().unwrap().len(), 2);
    let cleared = call_strictly(agent, "ticket_edit", json!({ "id": "a", "version": 2, "owner": null })).await;
    assert_eq!(cleared["state"], json!({ "title": "Desk", "priority": 5, "owner": null }));

    // Null gets its new meaning as soon as a deployment allows it.
    deploy(&cluster, &["ticket"], &TICKET.replace("t.optional(t.string())", "t.optional(t.nullable(t.string()))"))
        .await;
    let cleared = agent.call("ticket_edit", json!({ "id": "a", "version": 3, "arguments": { "title": null } })).await;
    assert_eq!(cleared["state"], json!({ "title": null, "priority": 5, "owner": null }));
}

#[tokio::test(start_paused = true)]
async fn quotes_are_forgiven_and_unions_explained() {
    let cluster = start(&["ticket"], 0).await;
    let agent = Caller(&cluster, "agent");
    let rated = agent.call("ticket_rate", json!({ "id": 17, "version": "0", "arguments": r#"{"stars":"2"}"# })).await;
    assert_eq!((&rated["id"], &rated["state"]), (&json!("17"), &json!({ "stars": 2 })));
    let unpaid = json!({ "id": "17", "version": 1, "arguments": { "stars": 1, "pay": {} } });
    let refused = agent.call("ticket_rate", unpaid).await;
    let hint = r#"/arguments/pay must be an object with "card", or an object with "iban""#;
    assert!(refused["detail"].as_str().unwrap().ends_with(hint), "{refused}");
}

#[tokio::test(start_paused = true)]
async fn expected_outcomes_of_reads_are_no_errors() {
    let cluster = start(&["ticket"], 3).await;
    let agent = Caller(&cluster, "agent");
    let result = async |tool, arguments| agent.call_at("/mcp", tool, arguments).await.json()["result"].take();
    // Lists do not use up the quota.
    for _ in 0..5 {
        assert!(agent.tool_names("/mcp").await.contains(&"get".to_owned()));
    }
    for tool in ["get", "history"] {
        let absent = result(tool, json!({ "kind": "ticket", "id": "a" })).await;
        assert_eq!(json!([absent["isError"], absent["structuredContent"]["code"]]), json!([false, "not-found"]));
    }
    assert_eq!(agent.call("get", json!({ "kind": "ticket", "id": "a" })).await["version"], 0);

    let close = json!({ "id": "acme/a", "version": 0 });
    let limited = result("ticket_close", close.clone()).await;
    assert_eq!(json!([limited["isError"], limited["structuredContent"]["code"]]), json!([true, "overloaded"]));
    let read = result("get", json!({ "kind": "ticket", "id": "a" })).await;
    assert_eq!(json!([read["isError"], read["structuredContent"]["code"]]), json!([false, "overloaded"]));
    assert!(limited["structuredContent"]["retryAfterSeconds"].as_u64() > Some(0));
    assert_eq!(Caller(&cluster, "acme").status("GET ticket/acme%2Fa").await, 404);
    assert!(agent.tool_names("/mcp").await.contains(&"get".to_owned()));

    let mut statuses = Vec::new();
    while statuses.len() < 500 && statuses.last() != Some(&429) {
        statuses.push(agent.call_at("/mcp", "ticket_close", close.clone()).await.status);
    }
    assert_eq!(statuses.last(), Some(&429), "a flood is refused");
}

#[tokio::test(start_paused = true)]
async fn one_address_serves_chosen_kinds() {
    let cluster = start(&["ticket", "invoice", "other"], 0).await;
    let agent = Caller(&cluster, "agent");
    let path = "/mcp/ticket,invoice";
    let expected =
        "find get history invoice_close invoice_edit invoice_rate ticket_close ticket_edit ticket_rate totals";
    assert_eq!(agent.tool_names(path).await.join(" "), expected);
    for (tool, arguments, code) in [
        ("invoice_close", json!({ "id": "a", "version": 0 }), json!(null)),
        ("get", json!({ "kind": "invoice", "id": "a" }), json!(null)),
        ("get", json!({ "kind": "other", "id": "a" }), json!("unknown-kind")),
        ("get", json!({ "id": "a" }), json!("invalid-request")),
    ] {
        let result = agent.call_at(path, tool, arguments).await.json()["result"]["structuredContent"].take();
        assert!(result.is_object() && result["code"] == code, "{tool}: {result}");
    }
    assert_eq!(agent.call_at(path, "other_close", json!({})).await.json()["error"]["code"], -32602);
    assert_eq!(agent.rpc("/mcp/ticket,invoce", "tools/list", json!({})).await.status, 404);
}

#[tokio::test(start_paused = true)]
async fn tools_are_small_and_take_unlisted_arguments() {
    let long = "k".repeat(64);
    let cluster = start(&["ticket", &long], 0).await;
    let (agent, acme) = (Caller(&cluster, "agent"), Caller(&cluster, "acme"));
    let close = schema(agent, "ticket_close").await;
    assert!(close.to_string().len() <= 150, "{close}");
    assert!(schema(acme, "ticket_close").await["properties"]["idPrefix"].is_object());
    let all = json!({
        "version": 0, "arguments": {}, "idempotencyKey": "k", "idPrefix": "a/", "until": ["closed:eq:true"], "waitSeconds": 9,
    });
    assert!(jsonschema::is_valid(&close, &all));
    let closed = agent.call("ticket_close", all).await;
    assert!(closed["untilMet"] == true && closed["id"].as_str().unwrap().starts_with("a/"), "{closed}");

    let names = agent.tool_names("/mcp").await;
    assert!(names.iter().all(|name| name.len() <= 64), "{names:?}");
    let shortened = names.iter().find(|name| name.contains("k_close")).unwrap();
    for (version, name) in [shortened, &format!("{long}_close")].into_iter().enumerate() {
        let closed = agent.call(name, json!({ "id": "a", "version": version })).await;
        assert_eq!((&closed["kind"], &closed["version"]), (&json!(long), &json!(version + 1)));
    }
    let elsewhere = agent.call_at("/mcp/ticket", shortened, json!({ "id": "a", "version": 2 })).await;
    assert_eq!(elsewhere.json()["error"]["code"], -32602);
}
