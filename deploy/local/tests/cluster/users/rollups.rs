//! End users get only the sums of what they may read, and a release needs consent to show or to drop sums.

use std::time::Duration;

use berth_shared::auth::ApiKey;
use berth_shared::views::release_view::Proposal;
use berth_testkit::TestCluster;
use serde_json::{Value, json};

use super::{Caller, key, with_callers};

const ENERGY: &str =
    r#"{ name: "energy", events: ["reported"], numbers: ["wh"], groupBy: ["site"], keep: { day: "9d" } }"#;
const OTHERS: &str = r#"{ name: "by-code", events: ["reported"], groupBy: ["code"], keep: { day: "9d" } },
    { name: "changes", events: ["set"], keep: { day: "9d" } }"#;

/// The kind `meter` with these roll-ups, and `org.meter` below `org`.
fn release(rollups: &str) -> Proposal {
    let source = format!(
        r#"import {{ allow, kind, t }} from "berth";
        const state = t.object({{ site: t.string(), code: t.string() }});
        const reading = t.object({{ wh: t.integer() }});
        const meter = {{ state, initial: {{ site: "", code: "" }}, commands: {{ set: state, report: reading }},
            events: {{ set: state, reported: reading }}, evolve: {{ set: (_, data) => data, reported: (it) => it }},
            decide: {{ set: (_, data) => ({{ events: [{{ type: "set", data }}] }}),
                report: (_, data) => ({{ events: [{{ type: "reported", data }}] }}) }},
            shownState: ["site"], shownEvents: ["reported"] }};
        kind({{ ...meter, name: "meter", rollups: [{rollups}], access: [allow.read({{ claim: "sites", in: "site" }}),
            allow.read({{ claim: "roles", value: "moderator" }}).shows({{ state: ["code"] }})] }});
        kind({{ ...meter, name: "badge", rollups: [{ENERGY}], access: [allow.read("id")], forgetAfter: "1m",
            expiresAt: (it) => Number(it.code) || null }});
        kind({{ ...meter, name: "org" }});
        kind({{ ...meter, name: "org.meter", rollups: [{{ ...{ENERGY}, groupBy: ["@tenant"] }},
            {{ ...{ENERGY}, name: "sites" }}, {{ ...{ENERGY}, name: "own-sites", groupBy: ["@tenant", "site"] }}],
            access: [allow.read({{ in: "@org.code" }})] }});"#
    );
    Proposal { modules: [("meter.js".to_owned(), source)].into(), ..Proposal::default() }
}

/// Replaces a part of the source.
fn edited(mut proposal: Proposal, old: &str, new: &str) -> Proposal {
    let source = proposal.modules.get_mut("meter.js").unwrap();
    assert!(source.contains(old), "{old}");
    *source = source.replace(old, new);
    proposal
}

/// A release in which the site of a `meter` has the name `new`. It migrates only states in which that is `old`.
fn renaming(state_version: u32, old: &str, new: &str) -> Proposal {
    let members = format!(
        r#"name: "meter", stateVersion: {state_version}, migrate: (it) => ({{ {new}: it.{old}, code: it.code }}),
        state: t.object({{ {new}: t.string(), code: t.string() }}), initial: {{ {new}: "", code: "" }}, shownState: ["{new}"],
        evolve: {{ ...meter.evolve, set: (_, data) => ({{ {new}: data.site, code: data.code }}) }},"#
    );
    let proposal = edited(release(&ENERGY.replace("site", new)), r#"name: "meter","#, &members);
    edited(proposal, r#"in: "site""#, &format!(r#"in: "{new}""#))
}

async fn deploy_with_consent(cluster: &TestCluster, proposal: Proposal) {
    cluster.gateways[0].deploy(Proposal { accept: vec!["meter".to_owned()], ..proposal }).await.unwrap();
}

async fn deployed(rollups: &str) -> TestCluster {
    let claims = [("sites".to_owned(), json!(["north", "south"]))].into_iter().collect();
    let others = [ApiKey { claims, ..key("manager", &["use"]) }, key("tenant", &["read:org.meter:acme/"])];
    let nodes = TestCluster::nodes(1).configure(|config| {
        config.scripts.enabled = true;
        config.shard.key_lifetime.0 = Duration::from_secs(60);
        config.feed.keep.0 = Duration::from_secs(60);
    });
    let cluster = with_callers(nodes, others).start().await;
    cluster.gateways[0].deploy(release(rollups)).await.unwrap();
    cluster
}

/// Sets the site and the code of an entity, and sends one reading.
async fn report(cluster: &TestCluster, entity: &str, [site, code]: [&str; 2], wh: u32) {
    Caller(cluster, "server").run(&format!("{entity}/set"), json!({ "site": site, "code": code })).await;
    Caller(cluster, "server").run(&format!("{entity}/report"), json!({ "wh": wh })).await;
}

/// The sum of `wh` in an answer, or else the status of the refusal.
async fn sum(cluster: &TestCluster, caller: &str, rollup: &str, parameters: &str) -> Result<u64, u16> {
    let answer =
        Caller(cluster, caller).send(&format!("GET /v1/rollups/{rollup}?period=day{parameters}"), &[], "").await;
    if answer.status == 200 { Ok(sum_in(&answer.json())) } else { Err(answer.status) }
}

/// True if the answer has no `completeFrom`.
async fn is_complete(cluster: &TestCluster, caller: &str, rollup: &str, parameters: &str) -> bool {
    Caller(cluster, caller).get(&format!("/v1/rollups/{rollup}?period=day{parameters}")).await["completeFrom"].is_null()
}

fn sum_in(answer: &Value) -> u64 {
    let periods = answer["series"].as_array().unwrap().iter().flat_map(|series| series["periods"].as_array().unwrap());
    periods.filter_map(|period| period["numbers"]["wh"]["sum"].as_u64()).sum()
}

#[tokio::test(start_paused = true)]
async fn rules_decide_on_entities_and_groups() {
    let cluster = deployed(&format!("{ENERGY}, {OTHERS}")).await;
    for (site, wh) in [("north", 1), ("south", 10), ("other", 100)] {
        report(&cluster, &format!("meter/{site}"), [site, "secret"], wh).await;
    }

    for (caller, rollup, parameters, expected) in [
        ("server", "meter/energy", "", Ok(111)),
        ("moderator", "meter/energy", "&group=site", Ok(111)),
        ("manager", "meter/energy", "&where=site:in:[north,south]&group=site", Ok(11)),
        ("manager", "meter/energy", "&id=south", Ok(10)),
        ("manager", "meter/energy", "", Err(403)),
        ("manager", "meter/energy", "&group=site", Err(403)),
        ("manager", "meter/energy", "&where=site:in:[north,other]", Err(403)),
        ("manager", "meter/energy", "&id=other", Err(403)),
        ("manager", "meter/energy", "&id=other&where=site:eq:north", Err(403)),
        ("manager", "meter/energy", "&id=absent", Err(403)),
        ("eve", "meter/energy", "&where=site:eq:north", Err(403)),
        ("manager", "meter/by-code", "&id=north", Err(403)),
        ("moderator", "meter/by-code", "&group=code", Ok(0)),
        ("moderator", "meter/changes", "", Err(403)),
    ] {
        assert_eq!(sum(&cluster, caller, rollup, parameters).await, expected, "{caller}: {rollup} {parameters}");
    }
    let described = Caller(&cluster, "eve").get("/v1/kinds/meter").await;
    assert!(
        described["rollups"].as_array().unwrap().iter().map(|it| &it["name"]).eq(&[json!("energy"), json!("by-code")])
    );

    report(&cluster, "meter/south", ["north", ""], 1000).await;
    report(&cluster, "meter/other", ["north", ""], 1000).await;
    for _ in ["unsaved", "saved"] {
        for (caller, parameters, expected, has_all) in [
            ("manager", "&id=south", 1010, true),
            ("manager", "&id=other&group=site", 1000, false),
            ("manager", "&id=other&where=site:eq:other", 0, false),
            ("manager", "&id=other&where=site:eq:guess", 0, false),
            ("moderator", "&id=other", 1100, true),
        ] {
            assert_eq!(sum(&cluster, caller, "meter/energy", parameters).await, Ok(expected), "{caller}: {parameters}");
            assert_eq!(is_complete(&cluster, caller, "meter/energy", parameters).await, has_all, "{parameters}");
        }
        cluster.pass(35).await;
    }

    let closed = release(&format!("{ENERGY}, {OTHERS}"));
    deploy_with_consent(&cluster, edited(closed, r#"name: "meter","#, r#"name: "meter", shownPast: true,"#)).await;
    assert_eq!(sum(&cluster, "manager", "meter/energy", "&id=other").await, Ok(1100));
}

#[tokio::test(start_paused = true)]
async fn ancestors_and_roles_confine_tenants() {
    let cluster = deployed(ENERGY).await;
    for (org, member, wh) in [("acme", "key:alice", 1), ("beta", "key:bob", 10)] {
        report(&cluster, &format!("org/{org}"), ["", member], 0).await;
        report(&cluster, &format!("org.meter/{org}/1"), ["north", ""], wh).await;
    }

    for (caller, parameters, expected) in [
        ("alice", "&where=@tenant:eq:acme", Ok(1)),
        ("alice", "&id=acme/1", Ok(1)),
        ("alice", "&where=@tenant:eq:beta", Err(403)),
        ("alice", "&where=@tenant:in:[acme,beta]", Err(403)),
        ("alice", "&id=beta/1", Err(403)),
        ("tenant", "", Ok(1)),
        ("tenant", "&where=@tenant:eq:beta", Err(403)),
        ("tenant", "&where=@tenant:in:[acme,beta]", Err(403)),
        ("tenant", "&id=beta/1", Err(403)),
    ] {
        assert_eq!(sum(&cluster, caller, "org.meter/energy", parameters).await, expected, "{caller}: {parameters}");
    }

    // Their own erasures take several steps, so the read comes before the last.
    cluster.pass(35).await;
    for number in 0..200 {
        Caller(&cluster, "server").run(&format!("org.meter/acme/{number}/report"), json!({ "wh": 100 })).await;
    }
    assert_eq!(Caller(&cluster, "admin").status("DELETE org/acme?erase=true").await, 204);
    assert_eq!(sum(&cluster, "server", "org.meter/energy", "").await, Ok(10));
}

#[tokio::test(start_paused = true)]
async fn a_new_family_sees_no_earlier_sums() {
    let cluster = deployed(ENERGY).await;
    let server = Caller(&cluster, "server");
    report(&cluster, "org/acme", ["", "key:alice"], 0).await;
    report(&cluster, "org.meter/acme/1", ["north", ""], 1).await;
    cluster.pass(35).await;
    assert_eq!(server.status("DELETE org/acme").await, 204);
    cluster.pass(1).await;
    let founding = server.send("POST org/acme/set", &[], r#"{"site":"","code":"key:eve"}"#).await;
    assert_eq!(founding.json()["reason"], "id-retired");

    let of_acme = async |caller: &str| sum(&cluster, caller, "org.meter/energy", "&where=@tenant:eq:acme").await;
    assert_eq!([of_acme("alice").await, of_acme("server").await], [Err(403), Ok(1)]);

    assert_eq!(Caller(&cluster, "admin").status("DELETE org/acme?erase=true").await, 204);
    cluster.pass(1).await;
    report(&cluster, "org/acme", ["", "key:eve"], 0).await;
    report(&cluster, "org.meter/acme/1", ["north", ""], 10).await;
    assert_eq!([of_acme("eve").await, of_acme("server").await], [Ok(10), Ok(10)]);

    // Only groups with the tenant are covered by the rule on the ancestor.
    report(&cluster, "org.meter/acme/1", ["south", ""], 100).await;
    assert_eq!(sum(&cluster, "eve", "org.meter/sites", "&id=acme/1").await, Ok(100));
    assert_eq!(sum(&cluster, "eve", "org.meter/own-sites", "&id=acme/1").await, Ok(110));
}

#[tokio::test(start_paused = true)]
async fn a_successor_sees_no_earlier_sums() {
    let cluster = deployed(ENERGY).await;
    report(&cluster, "badge/alice", ["north", ""], 1).await;
    assert_eq!(Caller(&cluster, "server").status("DELETE badge/alice").await, 204);
    assert_eq!(sum(&cluster, "alice", "badge/energy", "&id=alice").await, Err(403));
    report(&cluster, "badge/alice", ["south", ""], 10).await;

    for _ in ["unsaved", "saved"] {
        assert_eq!(sum(&cluster, "alice", "badge/energy", "&id=alice").await, Ok(10));
        assert_eq!(sum(&cluster, "server", "badge/energy", "&id=alice").await, Ok(11));
        cluster.pass(35).await;
    }

    assert_eq!(Caller(&cluster, "server").status("DELETE badge/alice").await, 204);
    cluster.pass(1000).await;
    assert_eq!(Caller(&cluster, "server").status("GET badge/alice/events").await, 404, "it is forgotten");
    assert_eq!(sum(&cluster, "alice", "badge/energy", "&id=alice").await, Ok(0));
    for (old, new, consent) in [
        (r#"allow.read("id")"#, r#"allow.read("anyone")"#, "badge/read"),
        (
            r#""badge", rollups: [{ name: "energy""#,
            r#""badge", rollups: [{ name: "other""#,
            "badge/dropped-sums/energy",
        ),
    ] {
        let refusal = format!("{:?}", cluster.gateways[0].deploy(edited(release(ENERGY), old, new)).await.unwrap_err());
        assert!(refusal.contains(consent), "{refusal}");
    }

    report(&cluster, "badge/alice", ["west", ""], 100).await;
    assert_eq!(sum(&cluster, "alice", "badge/energy", "&id=alice").await, Ok(100));
    assert_eq!(sum(&cluster, "server", "badge/energy", "&id=alice").await, Ok(111));
    assert!(is_complete(&cluster, "alice", "badge/energy", "&id=alice").await);

    // Two entities now share a period and a group.
    assert_eq!(Caller(&cluster, "server").status("DELETE badge/alice").await, 204);
    report(&cluster, "badge/alice", ["west", ""], 1000).await;
    assert_eq!(sum(&cluster, "alice", "badge/energy", "&id=alice").await, Ok(0));
    assert!(!is_complete(&cluster, "alice", "badge/energy", "&id=alice").await);

    assert_eq!(Caller(&cluster, "admin").status("DELETE badge/alice?erase=true").await, 204);
    assert_eq!(
        sum(&cluster, "server", "badge/energy", "").await,
        Ok(0),
        "an erasure covers the forgotten entities too"
    );
}

#[tokio::test(start_paused = true)]
async fn sums_outlive_an_expiry() {
    let cluster = deployed(ENERGY).await;
    let expiry = (cluster.seams.clock.wall_micros() / 1000 + 5000).to_string();
    report(&cluster, "badge/alice", ["north", &expiry], 1).await;
    assert_eq!(sum(&cluster, "alice", "badge/energy", "&id=alice").await, Ok(1));

    cluster.pass(10).await;
    assert_eq!(sum(&cluster, "alice", "badge/energy", "&id=alice").await, Err(403));
    assert_eq!(sum(&cluster, "server", "badge/energy", "&where=site:eq:north").await, Ok(1));
}

#[tokio::test(start_paused = true)]
async fn a_live_rollup_ends_with_the_right() {
    let cluster = deployed(ENERGY).await;
    report(&cluster, "meter/a", ["north", ""], 1).await;
    let accept = [("accept", "text/event-stream")];
    let mut stream =
        Caller(&cluster, "manager").begin("GET /v1/rollups/meter/energy?period=day&id=a", &accept, "").await;
    let mut trusted =
        Caller(&cluster, "server").begin("GET /v1/rollups/meter/energy?period=day&id=a", &accept, "").await;
    assert_eq!(stream.messages(&cluster).await.iter().map(sum_in).collect::<Vec<_>>(), [1]);
    cluster.pass(3).await;
    assert_eq!(stream.messages(&cluster).await.len(), 0);

    report(&cluster, "meter/a", ["north", ""], 10).await;
    cluster.pass(2).await;
    assert_eq!(stream.messages(&cluster).await.iter().map(sum_in).collect::<Vec<_>>(), [11]);
    report(&cluster, "meter/a", ["other", ""], 100).await;
    let rest = stream.read(&cluster, Duration::from_secs(3)).await;
    assert!(rest.contains("forbidden") && !rest.contains("\"series\""), "{rest}");
    assert_eq!(trusted.messages(&cluster).await.iter().map(sum_in).collect::<Vec<_>>(), [1, 11, 111]);
}

#[tokio::test(start_paused = true)]
async fn a_migration_hands_over_no_sums() {
    let cluster = deployed(ENERGY).await;
    report(&cluster, "meter/a", ["other", "old"], 1).await;

    // The second roll-up also needs a field that past states lack.
    let rollups = format!(
        r#"{}, {{ ...{ENERGY}, name: "labels", groupBy: ["site", "label"] }}"#,
        ENERGY.replace("day:", r#"hour: "9d", day:"#)
    );
    let members = r#"name: "meter", stateVersion: 1, migrate: (it) => ({ site: "north", code: "", label: it.code }),
        state: t.object({ site: t.string(), code: t.string(), label: t.string() }),
        initial: { site: "", code: "", label: "" },
        evolve: { ...meter.evolve, set: (it, data) => ({ ...it, ...data }) },"#;
    deploy_with_consent(&cluster, edited(release(&rollups), r#"name: "meter","#, members)).await;
    Caller(&cluster, "server").run("meter/a/report", json!({ "wh": 10 })).await;

    for (caller, rollup, parameters, expected) in [
        ("manager", "meter/energy", "&where=site:eq:north", 10),
        ("manager", "meter/energy", "&id=a", 10),
        ("server", "meter/energy", "&where=site:eq:other", 1),
        ("server", "meter/labels", "&where=site:eq:other&where=label:eq:old", 0),
        ("server", "meter/labels", "&where=site:eq:other", 1),
        ("server", "meter/labels", "&where=site:eq:north&where=label:eq:old", 10),
    ] {
        assert_eq!(sum(&cluster, caller, rollup, parameters).await, Ok(expected), "{caller}: {rollup} {parameters}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_renamed_field_is_a_new_one() {
    let cluster = deployed(ENERGY).await;
    report(&cluster, "meter/a", ["north", ""], 1).await;

    let refusal = format!("{:?}", cluster.gateways[0].deploy(renaming(1, "site", "place")).await.unwrap_err());
    assert!(refusal.contains("count under the key null"), "{refusal}");
    deploy_with_consent(&cluster, renaming(1, "site", "place")).await;
    Caller(&cluster, "server").run("meter/a/report", json!({ "wh": 10 })).await;

    for (caller, parameters, expected) in [
        ("server", "", 11),
        ("server", "&group=place", 11),
        ("server", "&where=place:eq:north", 10),
        ("manager", "&where=place:eq:north", 10),
        ("manager", "&id=a", 10),
        ("moderator", "&id=a", 11),
    ] {
        assert_eq!(sum(&cluster, caller, "meter/energy", parameters).await, Ok(expected), "{caller}: {parameters}");
        assert_eq!(is_complete(&cluster, caller, "meter/energy", parameters).await, expected == 11, "{parameters}");
    }
}

#[tokio::test(start_paused = true)]
async fn earlier_versions_give_only_what_they_have_shown() {
    let rollups = format!(r#"{ENERGY}, {{ ...{ENERGY}, name: "all", groupBy: [] }}"#);
    let version = |number: u32, members: &str| {
        let members = format!(r#"name: "meter", stateVersion: {number}, migrate: (it) => it, {members}"#);
        edited(release(&rollups), r#"name: "meter","#, &members)
    };
    let other_rule = edited(version(1, ""), r#"in: "site""#, r#"value: "admin""#);

    // Each case has the release that writes the first reading, one that may follow it, and what the manager and the moderator get.
    for (first, between, of_manager, of_moderator, of_all) in [
        (version(1, ""), None, 11, 11, 11),
        (version(1, "shownState: [],"), None, 10, 10, 11),
        (version(1, "shownEvents: [],"), None, 10, 10, 10),
        (version(1, ""), Some(version(2, "shownState: [],")), 10, 10, 11),
        (other_rule, None, 10, 11, 11),
    ] {
        let cluster = deployed(&rollups).await;
        deploy_with_consent(&cluster, first).await;
        report(&cluster, "meter/a", ["north", ""], 1).await;
        for proposal in between.into_iter().chain([version(3, "")]) {
            deploy_with_consent(&cluster, proposal).await;
        }
        report(&cluster, "meter/b", ["north", ""], 10).await;

        for _ in ["unsaved", "saved"] {
            for (caller, rollup, parameters, expected) in [
                ("server", "meter/energy", "&where=site:eq:north", 11),
                ("manager", "meter/energy", "&where=site:eq:north", of_manager),
                ("moderator", "meter/energy", "&group=site", of_moderator),
                ("moderator", "meter/energy", "", of_moderator),
                ("moderator", "meter/all", "", of_all),
            ] {
                assert_eq!(
                    sum(&cluster, caller, rollup, parameters).await,
                    Ok(expected),
                    "{caller}: {rollup} {parameters}"
                );
                assert_eq!(
                    is_complete(&cluster, caller, rollup, parameters).await,
                    expected == 11,
                    "{caller}: {rollup}"
                );
            }
            assert_eq!(sum(&cluster, "manager", "meter/energy", "&id=a").await, Ok(of_moderator - 10));
            let has_all = is_complete(&cluster, "moderator", "meter/energy", "&where=site:eq:guess").await;
            assert_eq!(has_all, of_moderator == 11, "a guess tells nothing");
            cluster.pass(35).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_condition_on_a_retyped_field_is_incomplete() {
    let cluster = deployed(OTHERS).await;
    report(&cluster, "meter/a", ["north", "7"], 1).await;

    let members = r#"name: "meter", stateVersion: 1, migrate: (it) => ({ ...it, code: Number(it.code) }),
        state: t.object({ site: t.string(), code: t.integer() }), initial: { site: "", code: 0 },"#;
    deploy_with_consent(&cluster, edited(release(OTHERS), r#"name: "meter","#, members)).await;
    assert!(is_complete(&cluster, "server", "meter/by-code", "&group=code").await);
    assert!(!is_complete(&cluster, "server", "meter/by-code", "&where=code:eq:7").await);
}

#[tokio::test(start_paused = true)]
async fn a_new_label_keeps_the_history() {
    let cluster = deployed(ENERGY).await;
    report(&cluster, "meter/a", ["north", ""], 1).await;

    let members = r#"name: "meter", stateVersion: 1, migrate: (it) => ({ ...it, tariff: "flat" }),
        state: t.object({ site: t.string(), code: t.string(), tariff: t.string() }), shownState: ["site", "tariff"],
        initial: { site: "", code: "", tariff: "" },
        evolve: { ...meter.evolve, set: (it, data) => ({ ...it, ...data }) },"#;
    let labelled = release(&ENERGY.replace(r#"["site"]"#, r#"["site", "tariff"]"#));
    deploy_with_consent(&cluster, edited(labelled, r#"name: "meter","#, members)).await;
    Caller(&cluster, "server").run("meter/a/report", json!({ "wh": 10 })).await;

    for parameters in ["&where=site:eq:north&group=tariff", "&id=a"] {
        assert_eq!(sum(&cluster, "manager", "meter/energy", parameters).await, Ok(11), "{parameters}");
        assert!(is_complete(&cluster, "manager", "meter/energy", parameters).await, "{parameters}");
    }
}

#[tokio::test(start_paused = true)]
async fn further_or_former_readers_of_sums_need_consent() {
    let rollups = format!("{ENERGY}, {OTHERS}");
    let cluster = deployed(&rollups).await;
    report(&cluster, "meter/a", ["north", ""], 1).await;

    let rule = r#"allow.read({ claim: "sites", in: "site" })"#;
    let sale = r#"name: "meter", stateVersion: 1, migrate: (it) => ({ ...it, site: "" }),"#;
    for (old, new, consent, other) in [
        (rule, format!(r#"{rule}, allow.read({{ in: "site" }})"#), "shown-sums/energy", "shown-sums/changes"),
        (rule, format!(r#"{rule}.shows({{ state: ["code"] }})"#), "shown-sums/by-code", "shown-sums/energy"),
        (r#"name: "meter","#, sale.to_owned(), "kept-sums/site", "shown-sums"),
    ] {
        let refusal =
            format!("{:?}", cluster.gateways[0].deploy(edited(release(&rollups), old, &new)).await.unwrap_err());
        assert!(refusal.contains(&format!("meter/{consent}")) && !refusal.contains(other), "{refusal}");
    }
}

#[tokio::test(start_paused = true)]
async fn releases_need_consent_and_fill_scripts() {
    let cluster = deployed("").await;
    report(&cluster, "meter/a", ["north", ""], 1).await;
    report(&cluster, "meter/a", ["south", ""], 10).await;
    let refusal =
        async |rollups: &str| format!("{:?}", cluster.gateways[0].deploy(release(rollups)).await.unwrap_err());

    assert!(refusal(ENERGY).await.contains("meter/shown-sums/energy"));
    let accepted = Proposal { accept: vec!["meter/shown-sums/energy".to_owned()], ..release(ENERGY) };
    cluster.gateways[0].deploy(accepted).await.unwrap();
    assert_eq!(sum(&cluster, "manager", "meter/energy", "&where=site:eq:north").await, Ok(1));
    assert_eq!(sum(&cluster, "manager", "meter/energy", "&where=site:eq:south").await, Ok(10));

    for (rollups, part) in [
        (String::new(), "meter/dropped-sums/energy"),
        (ENERGY.replace("9d", "8d"), "meter/dropped-sums/energy"),
        (ENERGY.replace(r#"["wh"]"#, "[]"), "meter/dropped-sums/energy"),
        (ENERGY.replace(r#"["wh"]"#, "[]"), "without the values of"),
        (ENERGY.replace(r#"["wh"]"#, "[]").replace("reported", "set"), "without the events"),
        (ENERGY.replace("day:", "hour:"), "as in a rollback, it gets those sums back"),
        (ENERGY.replace("9d", "10d"), "meter/shown-sums/energy"),
        (ENERGY.replace("9d", "long"), "keep.day of the roll-up energy"),
        (ENERGY.replace("day:", "year:"), "unknown member year"),
        (ENERGY.replace("groupBy", "group"), "unknown member group"),
        (ENERGY.replace("wh", "watts"), "it has wh"),
    ] {
        let text = refusal(&rollups).await;
        assert!(text.contains(part), "{rollups}: {text}");
    }

    let decimal = edited(release(ENERGY), "wh: t.integer()", "wh: t.decimal(2)");
    let text = format!("{:?}", cluster.gateways[0].deploy(decimal).await.unwrap_err());
    assert!(text.contains("does not fit its new type"), "{text}");

    let hidden = edited(release(ENERGY), r#"name: "meter","#, r#"name: "meter", shownState: [],"#);
    let text = format!("{:?}", cluster.gateways[0].deploy(hidden).await.unwrap());
    assert!(text.contains("can no longer read the roll-up"), "{text}");
}
