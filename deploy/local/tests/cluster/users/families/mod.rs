//! Reads within families: queries of one tenant, rules on ancestors and on claims, and included relatives.

mod desk;
mod kinds;
mod pages;
mod secrets;
mod streams;

use berth_shared::auth::ApiKey;
use berth_testkit::TestCluster;
use futures_util::future::join_all;
use serde_json::{Value, json};

use super::{Caller, key, with_callers};

const NOTES: &str = "org.note?where=@tenant:eq:acme";

/// Alice owns `acme`, and Bob is a member. Eve has `evil`. Each org has the note 1.
async fn started() -> TestCluster {
    let mailed = |name, is_verified| {
        let claims = [("email".to_owned(), json!("Ann@example.com")), ("verified".to_owned(), json!(is_verified))];
        ApiKey { claims: claims.into_iter().collect(), ..key(name, &["use"]) }
    };
    let others = [
        mailed("ann", true),
        mailed("pretender", false),
        key("notes", &["read:org.note"]),
        key("auditor", &["read:org.note", "read:org.safe:acme/"]),
        key("tenant", &["read:*:acme/"]),
    ];
    let cluster = with_callers(TestCluster::nodes(1).shards(2).kinds(kinds::all()), others).start().await;
    set(&cluster, "org/acme", json!({ "owner": "key:alice", "members": ["key:alice", "key:bob"] })).await;
    set(&cluster, "org/evil", json!({ "owner": "key:eve", "members": ["key:eve"] })).await;
    set(&cluster, "org.note/acme/1", json!({ "topic": "Login fails in Safari", "labels": ["ui", "bug"] })).await;
    set(&cluster, "org.note/evil/1", json!({ "topic": "Login plans", "labels": ["bug"] })).await;
    cluster
}

async fn set(cluster: &TestCluster, entity: &str, fields: Value) {
    Caller(cluster, "server").run(&format!("{entity}/set"), json!({ "fields": fields })).await;
}

/// The ids on a page, or the code of the refusal.
async fn found(cluster: &TestCluster, name: &str, path: &str) -> String {
    let answer = Caller(cluster, name).send(&format!("GET {}", path.replace('"', "%22")), &[], "").await.json();
    let Some(entities) = answer["entities"].as_array() else { return answer["code"].as_str().unwrap().to_owned() };
    entities.iter().map(|entity| entity["id"].as_str().unwrap()).collect::<Vec<_>>().join(" ")
}

#[tokio::test(start_paused = true)]
async fn members_search_their_own_tenant() {
    let cluster = started().await;
    set(&cluster, "org.note/acme/2", json!({ "topic": "LOGIN is slow", "labels": ["bug"] })).await;
    set(&cluster, "org.note/acme/3", json!({ "topic": "Dark mode" })).await;
    set(&cluster, "org.note.reply/acme/1/1", json!({ "topic": "Me too" })).await;
    set(&cluster, "org.note.reply/acme/2/1", json!({ "topic": "Since when?" })).await;
    set(&cluster, "org.draft/acme/1", json!({ "owner": "key:bob" })).await;
    set(&cluster, "org.draft/acme/2", json!({ "owner": "key:eve" })).await;
    for (name, path, expected) in [
        ("bob", "{notes}&order=-@updated", "acme/3 acme/2 acme/1"),
        ("bob", "{notes}&where=topic:has:login&consistency=stale", "acme/1 acme/2"),
        ("bob", "{notes}&where=topic:has:safari+login", "acme/1"),
        ("bob", "{notes}&where=labels[]:eq:bug&where=labels[]:eq:ui", "acme/1"),
        ("bob", r#"{notes}&where=labels[]:in:["bug","idea"]&where=labels[]:ne:ui"#, "acme/2"),
        ("bob", "org.note.reply?where=@parent:eq:acme/2", "acme/2/1"),
        ("bob", "org.note.reply?prefix=acme/", "acme/1/1 acme/2/1"),
        ("bob", "org.note?prefix=acme/2&include=state", "acme/2"),
        ("bob", "org.draft?where=@tenant:eq:acme&where=owner:eq:key:bob", "acme/1"),
        ("tenant", "org.note.reply?where=@parent:eq:acme/1", "acme/1/1"),
        ("tenant", "org.note.reply?where=@parent:eq:evil/1", "no-index"),
        ("server", "org.note?where=topic:has:login&order=topic", "acme/2 acme/1 evil/1"),
        ("bob", "{notes}&order=labels[]", "invalid-request"),
        // That index has the rows of all tenants between those of acme.
        ("bob", "{notes}&order=topic", "no-index"),
        ("bob", "org.note?order=topic", "forbidden"),
        ("bob", "org.note?prefix=acme", "forbidden"),
        ("bob", "org.safe?prefix=acme/", "forbidden"),
        ("bob", "org.draft?where=@tenant:eq:acme", "forbidden"),
        ("eve", "org.draft?where=@tenant:eq:acme&where=owner:eq:key:eve", "forbidden"),
        ("eve", "{notes}", "forbidden"),
        ("eve", "org.note?where=@tenant:eq:nobody", "forbidden"),
    ] {
        assert_eq!(found(&cluster, name, &path.replace("{notes}", NOTES)).await, expected, "{name}: {path}");
    }
    let bob = Caller(&cluster, "bob");
    assert_eq!(
        bob.get(&format!("{NOTES}&where=labels[]:eq:ui")).await["entities"][0]["fields"]["labels[]"],
        json!(["bug", "ui"])
    );
    let totals = bob.get("/v1/totals/org.note?where=@tenant:eq:acme&where=labels[]:eq:bug").await;
    assert_eq!(totals["groups"][0]["count"], 2);
    let refusal = bob.send("GET org.note?order=topic", &[], "").await;
    assert!(refusal.text().contains("where=@tenant:eq:ID"), "{refusal:?}");
    // Members may write to the safe, and not read it.
    set(&cluster, "org.safe/acme/1", json!({})).await;
    for (entity, is_shown) in [("org.note/acme/1", true), ("org.safe/acme/1", false)] {
        let answer = bob.run(&format!("{entity}/say"), json!({ "text": "hello" })).await;
        assert_eq!(answer["state"]["topic"] == "hello", is_shown, "{answer}");
    }
}

#[tokio::test(start_paused = true)]
async fn searches_find_words_in_all_of_a_long_text() {
    let (cluster, filler) = (started().await, "Hello there, ".repeat(25));
    set(
        &cluster,
        "org.note/acme/2",
        json!({ "topic": format!("{filler}a REFUND"), "labels": [format!("{filler}late")] }),
    )
    .await;
    set(&cluster, "org.note/acme/3", json!({ "topic": filler })).await;
    for (conditions, expected) in [
        ("topic:has:refund", "acme/2"),
        ("topic:has:refund+hello", "acme/2"),
        ("topic:has:hello", "acme/2 acme/3"),
        ("topic:has:refund+late", ""),
        ("labels[]:has:late&where=topic:has:refund", "acme/2"),
    ] {
        assert_eq!(found(&cluster, "bob", &format!("{NOTES}&where={conditions}")).await, expected, "{conditions}");
    }
    let bob = Caller(&cluster, "bob");
    assert_eq!(
        bob.get("/v1/totals/org.note?where=@tenant:eq:acme&where=topic:has:refund").await["groups"][0]["count"],
        1
    );
    assert_eq!(found(&cluster, "server", "org.note?where=topic:has:refund&order=topic").await, "acme/2");
}

#[tokio::test(start_paused = true)]
async fn a_family_whose_commands_are_refused_is_named() {
    let nodes =
        TestCluster::nodes(1).shards(1).kinds(kinds::all()).configure(|config| config.shard.entity_queue_max = 1);
    let cluster = with_callers(nodes, []).start().await;
    set(&cluster, "org/acme", json!({})).await;
    let say = async |n| {
        Caller(&cluster, "server").send(&format!("POST org.note/acme/{n}/say"), &[], r#"{"text":""}"#).await.status
    };
    let mut refused = 0;
    for _ in 0..20 {
        if refused < 100 {
            refused += join_all((0..60).map(say)).await.into_iter().filter(|status| *status == 429).count();
        }
    }
    let status = cluster.ask_node(0, "GET", "/v1/cluster", "").await;
    assert!(status.text().contains("the family org/acme is too busy"), "{refused} refused: {}", status.text());
}

#[tokio::test(start_paused = true)]
async fn a_verified_address_finds_its_invitations() {
    let cluster = started().await;
    for (id, email) in [("acme/1", "ann@example.com"), ("acme/2", "zoe@example.com"), ("evil/1", "ann@example.com")] {
        set(&cluster, &format!("org.invitation/{id}"), json!({ "email": email })).await;
    }
    let of = |email| format!("org.invitation?where=email:eq:{email}@example.com");
    assert_eq!(found(&cluster, "ann", &of("ann")).await, "acme/1 evil/1");
    assert_eq!(found(&cluster, "ann", &of("zoe")).await, "forbidden");
    assert_eq!(found(&cluster, "pretender", &of("ann")).await, "forbidden");
    for (name, version) in [("ann", 1), ("pretender", 0)] {
        let mut watch = Caller(&cluster, name).watch(json!({ "kind": "org.invitation", "id": "acme/1" })).await;
        assert_eq!(watch.messages(&cluster).await[0]["version"], version, "{name}");
    }
    assert_eq!(Caller(&cluster, "server").status("DELETE org/evil").await, 204);
    assert_eq!(found(&cluster, "ann", &of("ann")).await, "acme/1");
}

#[tokio::test(start_paused = true)]
async fn included_relatives_pass_their_own_rules() {
    let cluster = started().await;
    set(&cluster, "org.safe/acme/1", json!({ "topic": "gold", "doorCode": "1234" })).await;
    set(&cluster, "org.safe/evil/1", json!({})).await;
    set(&cluster, "org.note/evil/1", json!({ "safe": "evil/1" })).await;
    let links = ["acme/1", "acme/404", "evil/1", "malformed"];
    set(&cluster, "org.note/acme/2", json!({ "links": links, "safe": "acme/1" })).await;
    set(&cluster, "org.note/acme/3", json!({ "links": ["acme/1", "acme/2"] })).await;
    let included = async |name, path: &str| {
        let page = Caller(&cluster, name).get(path).await;
        let named = |it: &Value| format!("{}/{} {}", it["kind"], it["id"], it["state"]["doorCode"]).replace('"', "");
        page["included"].as_array().unwrap().iter().map(named).collect::<Vec<_>>()
    };
    let both = format!("{NOTES}&include=links[]&include=safe");
    assert_eq!(included("bob", &both).await, ["org.note/acme/1 null", "org.note/acme/2 null"]);
    assert_eq!(included("alice", &both).await[2..], ["org.safe/acme/1 null"]);
    assert_eq!(included("server", &both).await[2..], ["org.safe/acme/1 1234"]);
    assert_eq!(included("auditor", "org.note?order=topic&include=safe").await, ["org.safe/acme/1 1234"]);
    assert_eq!(included("alice", &format!("{both}&limit=1")).await, [""; 0], "only the rows of the page count");
    let first = Caller(&cluster, "alice").send(&format!("GET {both}&limit=1"), &[], "").await;
    assert!(first.header("link").contains("include=links%5B%5D&include=safe"), "{first:?}");
    assert_eq!(found(&cluster, "notes", &both).await, "forbidden");
    for path in [
        format!("{NOTES}&include=topic"),
        format!("{NOTES}&include=doorCode"),
        "org.note?prefix=acme/&include=safe".into(),
    ] {
        assert_eq!(found(&cluster, "bob", &path).await, "invalid-request", "{path}");
    }
}
