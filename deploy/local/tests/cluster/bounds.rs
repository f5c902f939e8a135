//! An ambiguous bound is refused in every place that takes a condition, over every protocol.

use berth_gateway::grpc::protobuf as pb;
use berth_node::entity::script::Modules;
use berth_shared::auth::ApiKey;
use berth_shared::views::deployment_view::Upload;
use berth_testkit::socket::Socket;
use berth_testkit::{GATEWAY, TestCluster};
use http_body_util::BodyExt;
use serde_json::{Value, json};

use crate::JSON;

const KINDS: &str = r#"import { allow, kind, t } from "berth";
    const sale = t.object({ at: t.time(), name: t.string() });
    const common = {
        state: sale, initial: { at: "2000-01-01T00:00:00Z", name: "" }, events: { put: sale }, evolve: { put: (_, data) => data },
    };
    const put = (_, data) => ({ events: [{ type: "put", data }] });
    kind({ ...common, name: "sale", indexes: [{ on: ["at"], with: ["name"] }], commands: { put: sale, count: t.object({}) },
        access: [allow.read("anyone")], shownState: ["at", "name"],
        decide: { put, count: (_, __, { query }) => ({ reply: query("sale.item", "at", { where: { at: { le: "2040-06-30" } } }).length }) } });
    kind({ ...common, name: "sale.item", indexes: [{ name: "at", on: ["@tenant", "at"] }], commands: { put: sale }, decide: { put } });"#;
const SALE: &str = r#"{"at":"2040-06-29T12:00:00Z","name":"Joe’s Café"}"#;
const BOUND: &str = "at:le:2040-06-30";
const ADVICE: &str = "write at:lt:2040-07-01 to include it";

/// The name of a place, whether it has refused the condition, and its reason.
type Seen = (String, bool, String);

fn unstarted() -> TestCluster {
    let mut gateway = berth_testkit::GatewayConfig::default();
    let hash = format!("blake3:{}", blake3::hash(b"ann").to_hex());
    gateway.auth.keys = vec![ApiKey { name: "ann".into(), hash, roles: vec!["use".into()], ..ApiKey::default() }];
    (gateway.auth.anonymous_roles, gateway.mcp.kinds) = (vec!["write".to_owned()], vec!["sale".to_owned()]);
    let nodes = TestCluster::nodes(1).shards(2).configure(|config| config.scripts.enabled = true);
    nodes.with_gateway_config(gateway).build()
}

async fn deploy(cluster: &TestCluster) {
    let upload = Upload { modules: Modules::from([("a.js".to_owned(), KINDS.to_owned())]), remove: Vec::new() };
    assert!(cluster.gateways[0].deploy(upload).await.unwrap().complete);
    assert_eq!(cluster.ask("POST", "/v1/entities/sale/a/put", &[JSON], SALE).await.status, 200);
    cluster.until("the index is built", async || cluster.get("/v1/entities/sale?order=at").await.status == 200).await;
}

fn in_json(place: &str, body: &Value) -> Seen {
    (place.to_owned(), body["code"] == "invalid-request", body["detail"].to_string())
}

/// The data of the first message that has a result or a problem, or the refusal of the stream.
async fn first_message(cluster: &TestCluster, method: &str, path: &str, body: &str) -> Value {
    let mut connection = cluster.gateway().await;
    let response = connection.begin(method, path, &[JSON, ("accept", "text/event-stream")], body).await.unwrap();
    if response.status() != 200 {
        return berth_testkit::http::finish(response).await.json();
    }

    let mut body = response.into_body();
    loop {
        let data = body.frame().await.unwrap().unwrap().into_data().unwrap();
        if let Some(json) = std::str::from_utf8(&data).unwrap().lines().find_map(|line| line.strip_prefix("data: ")) {
            return result_of(serde_json::from_str(json).unwrap());
        }
    }
}

fn result_of(message: Value) -> Value {
    let inner = ["update", "result", "problem"].iter().find_map(|name| message.get(name).cloned());
    inner.map_or(message, result_of)
}

async fn over_json(cluster: &TestCluster) -> Vec<Seen> {
    let requests = [
        ("GET", format!("/v1/entities/sale?where={BOUND}")),
        ("GET", format!("/v1/totals/sale?where={BOUND}")),
        ("GET", format!("/v1/entities/sale/a?until={BOUND}")),
        ("POST", format!("/v1/entities/sale/a/put?until={BOUND}")),
        ("POST", format!("/v1/entities/sale?command=put&until={BOUND}")),
    ];
    let (mut seen, (mut socket, _)) = (Vec::new(), Socket::open(&cluster.seams, GATEWAY, None).await);
    for (id, (method, path)) in requests.iter().enumerate() {
        let mut request = json!({ "id": id, "method": method, "path": path });
        let body = if *method == "POST" { SALE } else { "" };
        seen.push(in_json(path, &cluster.ask(method, path, &[JSON], body).await.json()));

        if !body.is_empty() {
            request["body"] = serde_json::from_str(body).unwrap();
        }
        let mut answer = socket.ask(request).await;
        while answer.get("stored").is_some() {
            answer = socket.next().await;
        }
        seen.push(in_json(&format!("socket {path}"), &answer["body"]));
    }

    for (_, path) in &requests[..2] {
        let as_user = cluster.ask("GET", path, &[("authorization", "Bearer ann")], "").await;
        seen.push(in_json(&format!("end user {path}"), &as_user.json()));
        seen.push(in_json(&format!("live {path}"), &first_message(cluster, "GET", path, "").await));

        let watch = json!({ "queries": [{ "name": "q", "path": path }] }).to_string();
        seen.push(in_json(&format!("watch {path}"), &first_message(cluster, "POST", "/v1/watch", &watch).await));
    }
    seen
}

async fn over_mcp(cluster: &TestCluster) -> Vec<Seen> {
    let body: Value = serde_json::from_str(SALE).unwrap();
    let version = cluster.get("/v1/entities/sale/a").await.json()["version"].take();
    let mut seen = Vec::new();
    for (tool, arguments) in [
        ("find", json!({ "kind": "sale", "where": [BOUND] })),
        ("totals", json!({ "kind": "sale", "where": [BOUND] })),
        ("get", json!({ "kind": "sale", "id": "a", "until": [BOUND] })),
        ("sale_put", json!({ "id": "a", "version": version, "arguments": body, "until": [BOUND] })),
    ] {
        let params = json!({ "name": tool, "arguments": arguments });
        let message = json!({ "jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": params }).to_string();
        let answer =
            cluster.ask("POST", "/mcp", &[JSON, ("accept", "application/json, text/event-stream")], &message).await;
        seen.push(in_json(&format!("tool {tool}"), &answer.json()["result"]["structuredContent"]));
    }
    seen
}

fn in_grpc<T>(place: &str, result: Result<tonic::Response<T>, tonic::Status>) -> Seen {
    match result {
        Ok(_) => (place.to_owned(), false, String::new()),
        Err(status) => (place.to_owned(), status.code() == tonic::Code::InvalidArgument, status.message().to_owned()),
    }
}

async fn over_grpc(cluster: &TestCluster) -> Vec<Seen> {
    let channel = berth_testkit::http::channel(&cluster.seams, GATEWAY).await;
    let origin = || "http://gateway".parse().unwrap();
    let mut queries = pb::queries_client::QueriesClient::with_origin(channel.clone(), origin());
    let mut references = pb::references_client::ReferencesClient::with_origin(channel.clone(), origin());
    let mut workflows = pb::workflows_client::WorkflowsClient::with_origin(channel, origin());

    let (kind, id, command, until) = (|| "sale".into(), || "a".into(), || "put".into(), || vec![BOUND.to_owned()]);
    let conditions =
        vec![pb::FieldCondition { field: "at".into(), operator: pb::Operator::Le.into(), value: "2040-06-30".into() }];
    let query = pb::QueryRequest { kind: kind(), conditions: conditions.clone(), ..Default::default() };
    let totals = pb::TotalsRequest { kind: kind(), conditions, ..Default::default() };
    let referring = pb::ReferencesRequest { query: Some(query.clone()), include: Vec::new() };
    let get = pb::GetUntilRequest { kind: kind(), id: id(), until: until(), ..Default::default() };
    let execute =
        pb::ExecuteRequest { kind: kind(), id: id(), command: command(), arguments: SALE.into(), ..Default::default() };
    let execute = pb::ExecuteUntilRequest { execute: Some(execute), until: until() };
    let create = pb::CreateRequest {
        kind: kind(),
        command: command(),
        arguments: SALE.into(),
        until: until(),
        ..Default::default()
    };
    vec![
        in_grpc("Query", queries.query(query.clone()).await),
        in_grpc("Totals", queries.totals(totals.clone()).await),
        in_grpc("WatchQuery", queries.watch_query(query).await),
        in_grpc("WatchTotals", queries.watch_totals(totals).await),
        in_grpc("References.Query", references.query(referring.clone()).await),
        in_grpc("References.Watch", references.watch(referring).await),
        in_grpc("GetUntil", workflows.get_until(get).await),
        in_grpc("ExecuteUntil", workflows.execute_until(execute).await),
        in_grpc("Create", workflows.create(create).await),
    ]
}

#[tokio::test(start_paused = true)]
async fn every_place_refuses_a_bare_day() {
    let mut cluster = unstarted();
    cluster.start().await;
    deploy(&cluster).await;

    let all = [over_json(&cluster).await, over_mcp(&cluster).await, over_grpc(&cluster).await].concat();
    let wrong: Vec<_> = all.iter().filter(|(_, is_refused, text)| !is_refused || !text.contains(ADVICE)).collect();
    assert!(wrong.is_empty(), "{wrong:#?}");

    let decided = cluster.ask("POST", "/v1/entities/sale/a/count", &[JSON], "{}").await;
    assert_eq!(decided.status, 500, "{}", decided.text());
    let exact = cluster.get("/v1/totals/sale?where=at:lt:2040-07-01").await;
    assert_eq!(exact.json()["groups"][0]["count"], 1, "{}", exact.text());
}

#[tokio::test(start_paused = true)]
async fn search_works_in_queries_totals_and_waits() {
    let mut cluster = unstarted();
    cluster.start().await;
    deploy(&cluster).await;
    let paths = ["entities/sale?where", "totals/sale?group=name&where", "entities/sale/a?until"];
    let paths = paths.map(|path| format!("/v1/{path}=name:search:joe's+cafe"));

    for path in &paths {
        cluster.until("the name is found", async || cluster.get(path).await.text().contains("Joe’s Café")).await;
    }
}
