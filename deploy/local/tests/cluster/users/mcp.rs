//! The tools of `/mcp`, as a client of the protocol of 2025-11-25 calls them. `loadtests/scenarios/agents` runs the
//! official clients.

use berth_testkit::http::Answer;
use serde_json::{Value, json};

use super::{Caller, await_indexes, cluster, key, open_room};

const ACCEPT: (&str, &str) = ("accept", "application/json, text/event-stream");

impl Caller<'_> {
    pub(super) async fn rpc(self, path: &str, method: &str, params: Value) -> Answer {
        let message = json!({ "jsonrpc": "2.0", "id": 1, "method": method, "params": params });
        self.send(&format!("POST {path}"), &[ACCEPT], &message.to_string()).await
    }

    pub(super) async fn call_at(self, path: &str, tool: &str, arguments: Value) -> Answer {
        self.rpc(path, "tools/call", json!({ "name": tool, "arguments": arguments })).await
    }

    pub(super) async fn tool_names(self, path: &str) -> Vec<String> {
        let list = self.rpc(path, "tools/list", json!({})).await.json();
        list["result"]["tools"]
            .as_array()
            .unwrap()
            .iter()
            .map(|tool| tool["name"].as_str().unwrap().to_owned())
            .collect()
    }

    /// The result of a tool, which has a `code` if it has not succeeded.
    pub(super) async fn call(self, tool: &str, arguments: Value) -> Value {
        let answer = self.call_at("/mcp", tool, arguments).await;
        let result = answer.json()["result"].take();
        let content: Value = serde_json::from_str(result["content"][0]["text"].as_str().expect("a result")).unwrap();
        let is_error = content["code"].as_str().is_some_and(|code| code != "not-found");
        assert_eq!((&result["structuredContent"], result["isError"] == true), (&content, is_error));
        content
    }
}

fn deposit(version: u64) -> Value {
    json!({ "id": "a", "version": version, "arguments": { "amountCents": 5 } })
}

#[tokio::test(start_paused = true)]
async fn a_repeated_call_has_no_second_effect() {
    let cluster = cluster([]).start().await;
    let agent = Caller(&cluster, "server");
    assert_eq!(agent.call("account_deposit", deposit(1)).await["currentVersion"], 0);
    assert_eq!(agent.call("account_open", json!({ "id": "a", "version": 0 })).await["version"], 1);
    assert_eq!(agent.call("account_deposit", deposit(1)).await["state"]["balanceCents"], 5);
    let again = agent.call("account_deposit", deposit(1)).await;
    let seen =
        json!([again["code"], again["currentVersion"], again["state"]["balanceCents"], again["events"][0]["type"]]);
    assert_eq!(seen, json!(["version-mismatch", 2, 5, "deposited"]));

    // After a deletion, only the version of the deletion starts the entity anew.
    assert_eq!(agent.status("DELETE account/a").await, 204);
    let deleted = agent.call("account_deposit", deposit(0)).await;
    assert!(deleted["currentVersion"] == 3 && deleted["detail"].as_str().unwrap().contains("was deleted"), "{deleted}");
    for (version, expected) in [(0, json!(null)), (2, json!(null)), (3, json!(4)), (3, json!(null))] {
        let result = agent.call("account_open", json!({ "id": "a", "version": version })).await;
        assert_eq!(result["version"], expected, "{version}: {result}");
    }

    let add = json!({ "id": "busy", "idempotencyKey": "one two", "arguments": { "by": 2 } });
    let (first, again) = (agent.call("counter_add", add.clone()).await, agent.call("counter_add", add).await);
    assert_eq!(json!([first["replayed"], again["replayed"], again["state"]["value"]]), json!([null, true, 2]));
}

#[tokio::test(start_paused = true)]
async fn a_user_is_never_told_that_an_applied_call_has_failed() {
    let cluster = cluster([]).start().await;
    let alice = Caller(&cluster, "alice");
    let repeated = async |tool, arguments: Value| {
        assert!(alice.call(tool, arguments.clone()).await["version"].is_u64());
        let again = alice.call(tool, arguments).await;
        (again["code"].clone(), again["detail"].as_str().unwrap().to_owned())
    };
    // Only a new room can be opened, and its event is hidden.
    let (code, detail) = repeated("room_open", json!({ "id": "a", "version": 0 })).await;
    assert!(code == "version-mismatch" && detail.contains("cannot see the event"), "{detail}");
    let (code, detail) = repeated("room_say", json!({ "id": "a", "version": 1, "arguments": { "text": "hi" } })).await;
    assert!(code == "version-mismatch" && detail.contains("the first of the events"), "{detail}");
    alice.run("room/a/invite", json!({ "users": ["key:bob"] })).await;
    let (bob, leave) = (Caller(&cluster, "bob"), json!({ "id": "a", "version": 3 }));
    bob.call("room_leave", leave.clone()).await;
    let again = bob.call("room_leave", leave).await;
    assert!(
        again["code"] == "forbidden" && again["detail"].as_str().unwrap().contains("may have been applied"),
        "{again}"
    );
}

#[tokio::test(start_paused = true)]
async fn the_list_follows_the_callers_roles() {
    let cluster =
        cluster([key("auditor", &["read:profile", "use:profile"]), key("reader", &["read:room"])]).start().await;
    await_indexes(&cluster).await;
    let names = async |name, path| Caller(&cluster, name).tool_names(path).await.join(" ");
    assert_eq!(names("reader", "/mcp").await, "find get history rollup totals");
    assert_eq!(names("auditor", "/mcp").await, "find get history profile_say rollup totals");
    assert_eq!(names("bob", "/mcp/board").await, "board_say find get history rollup totals");
    assert!(!names("bob", "/mcp/room").await.contains("rollup"), "the room shows none to its users");
    for path in ["/mcp/boat", "/mcp/cart"] {
        let list = Caller(&cluster, "bob").rpc(path, "tools/list", json!({})).await;
        assert!(list.text().contains("check the address"), "{list:?}");
    }
    assert!(!names("admin", "/mcp").await.contains("berth-"));
    for (name, is_shown) in [("server", true), ("bob", false)] {
        let list = Caller(&cluster, name).rpc("/mcp/room", "tools/list", json!({})).await;
        let shown = ["(owner, doorCode)", "room_set-code", "(owner, topic)"].map(|part| list.text().contains(part));
        assert_eq!(shown, [is_shown, is_shown, true], "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn mistakes_are_results_that_name_their_cause() {
    let cluster = cluster([key("acme", &["write:*:acme/"])]).start().await;
    open_room(&cluster).await;
    let [server, eve, acme, nobody] = ["server", "eve", "acme", ""].map(|name| Caller(&cluster, name));
    let invalid = server.call("room_say", json!({ "id": "a", "version": 2, "arguments": { "text": true } })).await;
    assert_eq!(invalid["errors"][0]["pointer"], "/arguments/text");
    assert!(server.call("account_deposit", deposit(0)).await["reason"].is_string());
    let say = json!({ "id": "a", "version": 1, "arguments": { "text": "hi" } });
    for caller in [eve, acme] {
        let refused = caller.call("room_say", say.clone()).await;
        assert_eq!(json!([refused["code"], refused["currentVersion"]]), json!(["forbidden", null]));
    }
    let creation = acme.call("room_open", json!({ "version": 0, "idempotencyKey": "k" })).await;
    assert!(creation["detail"].as_str().unwrap().contains("acme/"), "{creation}");
    assert_eq!(nobody.call_at("/mcp", "room_say", say.clone()).await.status, 401);
    for (path, tool) in
        [("/mcp", "room_fly"), ("/mcp", "boat_sail"), ("/mcp", "berth-consumer_reset"), ("/mcp/cart", "room_say")]
    {
        assert_eq!(server.call_at(path, tool, say.clone()).await.json()["error"]["code"], -32602, "{tool}");
    }
    for (request, origin, status) in [
        ("GET /mcp", None, 405),
        ("POST /mcp/berth-consumer", None, 404),
        ("POST /mcp", Some("http://gateway:80"), 403),
    ] {
        let headers: Vec<_> = origin.map(|origin| ("origin", origin)).into_iter().chain([ACCEPT]).collect();
        assert_eq!(server.send(request, &headers, "").await.status, status, "{request}");
    }
}

#[tokio::test(start_paused = true)]
async fn large_states_are_read_in_parts() {
    let cluster = cluster([]).start().await;
    let agent = Caller(&cluster, "server");
    let users: Vec<_> = (0..250).map(|number| format!("key:user-{number:0200}")).collect();
    let result = agent.call("room_invite", json!({ "id": "a", "version": 0, "arguments": { "users": users } })).await;
    assert!(result["state"].is_null() && result["stateOmitted"].as_str().unwrap().contains("members"), "{result}");
    let read = async |pointer| agent.call("get", json!({ "kind": "room", "id": "a", "pointer": pointer })).await;
    assert!(read("/members").await["stateOmitted"].as_str().unwrap().contains("250 elements"));
    assert_eq!(read("/members/7").await["state"], users[7]);
    assert!(agent.call("history", json!({ "kind": "room", "id": "a" })).await["events"][0]["dataOmitted"].is_string());
}

#[tokio::test(start_paused = true)]
async fn a_history_is_read_by_period() {
    let cluster = cluster([]).start().await;
    let agent = Caller(&cluster, "server");
    agent.call("account_open", json!({ "id": "a", "version": 0 })).await;
    for version in 1..4 {
        cluster.seams.spawner.sleep(std::time::Duration::from_secs(1)).await;
        assert_eq!(agent.call("account_deposit", deposit(version)).await["version"], version + 1);
    }

    let all = agent.call("history", json!({ "kind": "account", "id": "a" })).await["events"].take();
    let period = json!({ "kind": "account", "id": "a", "since": all[1]["time"], "before": all[3]["time"] });
    assert_eq!(agent.call("history", period).await["events"], json!([all[1], all[2]]));
}
