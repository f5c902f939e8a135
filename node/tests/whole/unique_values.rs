//! Unique values that entities have had since before their declaration, in both languages.

use std::convert::Infallible;

use berth_node::entity::{Context, Decision, Entity, Outcome, Registry, Unique};
use berth_shared::cluster_version::ClusterVersion;
use berth_shared::protocol::peer::Versions;
use berth_testkit::TestCluster;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::rollbacks::{Shop, with};

/// Without the declaration, a user gets any address at once.
struct User<const IS_UNIQUE: bool>;

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
struct State {
    email: String,
    wanted: String,
}

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
enum Command {
    Want { email: String },
    Claimed { outcome: Outcome },
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
enum Event {
    Changed(State),
}

impl<const IS_UNIQUE: bool> Entity for User<IS_UNIQUE> {
    const KIND: &'static str = "user";
    const INTERNAL: &'static [&'static str] = &["claimed"];
    const UNIQUE: &'static [Unique] =
        if IS_UNIQUE { &[Unique::field("email").claimed_from("wanted").answer("claimed")] } else { &[] };
    type State = State;
    type Command = Command;
    type Event = Event;
    type Reply = ();
    type Rejection = Infallible;

    fn decide(&self, state: &State, command: &Command, _: &Context<'_>) -> Result<Decision<Event>, Infallible> {
        let (email, wanted) = match command {
            Command::Want { email } if IS_UNIQUE => (&state.email, email.as_str()),
            Command::Want { email } => (email, ""),
            Command::Claimed { outcome: Outcome::Accepted(_) } => (&state.wanted, ""),
            Command::Claimed { .. } => (&state.email, ""),
        };
        Ok(Decision::event(Event::Changed(State { email: email.clone(), wanted: wanted.to_owned() })))
    }

    fn evolve(state: &mut State, Event::Changed(next): &Event) {
        state.clone_from(next);
    }
}

fn kinds<const IS_UNIQUE: bool>() -> Registry {
    Registry::new().add(User::<IS_UNIQUE>).unwrap()
}

/// The same kind as a script. `want` puts the address into `field`.
fn script(field: &str, more: &str) -> Value {
    let source = format!(
        r#"import {{ kind, t }} from "berth";
        const state = t.object({{ email: t.string(), wanted: t.string() }});
        const change = (data) => ({{ events: [{{ type: "changed", data }}] }});
        const unique = [{{ field: "email", claimedFrom: "wanted", answer: "claimed" }}];
        kind({{ name: "user", state, initial: {{ email: "", wanted: "" }}, internal: ["claimed"],
            commands: {{ want: t.object({{ email: t.string() }}), claimed: t.object({{ outcome: t.outcome() }}) }},
            events: {{ changed: state }}, evolve: {{ changed: (_, data) => data }},
            decide: {{
                want: (user, {{ email }}) => change({{ ...user, {field}: email }}),
                claimed: (user, {{ outcome }}) => change({{ email: outcome.rejected ? user.email : user.wanted, wanted: "" }}),
            }}, {more} }});"#
    );
    json!({ "modules": { "user.js": source } })
}

/// Asks for an address, and returns whether the user has got it.
async fn gets(cluster: &TestCluster, id: &str, email: &str) -> bool {
    let (path, body) = (format!("/v1/entities/user/{id}"), json!({ "email": email }).to_string());
    assert_eq!(cluster.ask("POST", &format!("{path}/want"), &[], &body).await.status, 200);

    let state = async || cluster.get(&path).await.json()["state"].take();
    cluster.until("the claim is answered", async || state().await["wanted"] == "").await;
    state().await["email"] == email
}

async fn findings(cluster: &TestCluster) -> String {
    cluster.ask_node(0, "GET", "/v1/cluster", "").await.json()["findings"].to_string()
}

/// Returns the findings after the pass.
async fn await_claims(cluster: &TestCluster) -> String {
    cluster.pass(2).await;
    cluster.until("the pass has ended", async || !findings(cluster).await.contains("claiming-values")).await;
    findings(cluster).await
}

async fn restart_with(cluster: &mut TestCluster, kinds: Registry) {
    cluster.stop(0).await;
    cluster.kinds = kinds;
    cluster.run(0).await.unwrap();
    cluster.ready().await;
}

#[tokio::test(start_paused = true)]
async fn a_deployment_claims_stored_values_with_consent() {
    let shop = Shop::start(|_| {}).await;
    shop.deploy(script("email", "")).await;

    // The second address is set during a rollback.
    for holder in ["ann", "cy"] {
        assert!(gets(&shop.0, holder, holder).await);
        let release = script("wanted", &format!("unique /* {holder} */"));
        shop.refuses(release.clone(), "--accept user/unique/email").await;
        shop.deploy(with(release, "accept", json!(["user/unique"]))).await;

        assert!(!await_claims(&shop.0).await.contains("values-unclaimed"));
        assert!(!gets(&shop.0, "bob", holder).await);
        assert_eq!(shop.0.get(&format!("/v1/entities/user/{holder}")).await.json()["version"], 1);
        shop.deploy(script("email", "")).await;
    }
}

#[tokio::test(start_paused = true)]
async fn wanted_and_migrated_values_are_claimed() {
    let shop = Shop::start(|_| {}).await;
    shop.deploy(script("wanted", "")).await;
    shop.run("user/ann/want", json!({ "email": "Ann" })).await;

    // Nobody holds a value, so this needs no consent.
    shop.deploy(script("wanted", "unique")).await;
    await_claims(&shop.0).await;
    assert_eq!(shop.0.get("/v1/entities/user/ann").await.json()["state"]["email"], "Ann");
    assert!(gets(&shop.0, "cy", "Cy").await);

    let lowering = |failing: &str| {
        let migrate = format!("(old) => old.email === '{failing}' ? 0 : {{ ...old, email: old.email.toLowerCase() }}");
        script("wanted", &format!("unique, stateVersion: 1, migrate: {migrate}"))
    };
    let accepted = |release| with(release, "accept", json!(["user/unique", "user/migrate"]));
    shop.refuses(lowering("Cy"), "changes a unique value in 1 of the tried entities, such as user/ann").await;
    shop.deploy(accepted(lowering("Cy"))).await;
    assert!(await_claims(&shop.0).await.contains("migrated: user/cy"));
    shop.deploy(accepted(lowering("nobody"))).await;
    assert!(!await_claims(&shop.0).await.contains("values-unclaimed"));

    for (email, is_free) in [("ann", false), ("cy", false), ("Ann", true)] {
        assert_eq!(gets(&shop.0, "bob", email).await, is_free, "{email}");
    }

    // A migration that keeps the values needs no consent.
    shop.deploy(script("wanted", "unique, stateVersion: 2, migrate: (old) => old")).await;
}

#[tokio::test(start_paused = true)]
async fn rust_claims_after_releases_and_rollbacks() {
    let nodes = TestCluster::nodes(1).shards(2).kinds(kinds::<false>());
    let mut cluster = nodes.with_gateway().start().await;
    assert!(gets(&cluster, "ann", "ann").await);

    restart_with(&mut cluster, kinds::<true>()).await;
    await_claims(&cluster).await;
    assert!(!gets(&cluster, "bob", "ann").await);

    restart_with(&mut cluster, kinds::<false>()).await;
    assert!(gets(&cluster, "ann", "anna").await);
    restart_with(&mut cluster, kinds::<true>()).await;
    await_claims(&cluster).await;
    assert_eq!([gets(&cluster, "bob", "anna").await, gets(&cluster, "bob", "ann").await], [false, true]);
}

#[tokio::test(start_paused = true)]
async fn claims_that_a_recovery_has_lost_return() {
    let mut cluster = TestCluster::nodes(3).shards(2).kinds(kinds::<true>()).with_gateway().start().await;
    assert!(gets(&cluster, "ann", "ann").await);
    await_claims(&cluster).await;

    // This stands for a survivor that has the holder's write, but not the claim's.
    let claims = cluster.get("/v1/entities/berth-unique").await.json();
    let claim = format!("/v1/entities/berth-unique/{}?force=true", claims["entities"][0]["id"].as_str().unwrap());
    assert_eq!(cluster.ask("DELETE", &claim, &[], "").await.status, 204);
    cluster.pass(1).await;
    cluster.stop(1).await;
    cluster.stop(2).await;
    cluster.pass(15).await;

    for lost in cluster.ask_node(0, "GET", "/v1/recovery", "").await.json()["shards"].as_array().unwrap() {
        let path = format!("/v1/recovery/{}", lost["shard"].as_str().unwrap());
        let answer = cluster.ask_node(0, "POST", &path, &json!({ "confirm": lost["confirm"] }).to_string()).await;
        assert_eq!(answer.status, 200, "{}", answer.text());
    }
    cluster.pass(10).await;
    await_claims(&cluster).await;
    assert!(!gets(&cluster, "bob", "ann").await);
}

#[tokio::test(start_paused = true)]
async fn a_shared_value_stays_taken_until_its_last_holder_goes() {
    let mut cluster = TestCluster::nodes(1).shards(1).kinds(kinds::<false>()).with_gateway().start().await;
    for id in ["ann", "bob", "cy"] {
        assert!(gets(&cluster, id, "shared").await);
    }
    restart_with(&mut cluster, kinds::<true>()).await;
    await_claims(&cluster).await;

    // The shard repeats refused claims only after a minute, so it cannot have helped.
    for id in ["ann", "bob", "cy"] {
        assert!(!gets(&cluster, "dee", "shared").await, "while {id} has it");
        assert!(gets(&cluster, id, id).await);
        cluster.pass(1).await;
    }
    assert!(gets(&cluster, "dee", "shared").await);
}

#[tokio::test(start_paused = true)]
async fn duplicates_are_named_until_they_are_resolved() {
    let mut cluster = TestCluster::nodes(1).shards(1).kinds(kinds::<false>()).with_gateway().start().await;
    // The first step grants all values. The second finds more duplicates than a shard lists.
    for number in 0..104 {
        assert!(gets(&cluster, &format!("{number:03}"), &(number % 64).to_string()).await);
    }

    for _ in 0..2 {
        restart_with(&mut cluster, kinds::<true>()).await;
        let found = await_claims(&cluster).await;
        assert!(found.contains("user/067 (email), user/068 (email) and at least 27 more"), "{found}");
    }

    for number in 0..39 {
        assert!(gets(&cluster, &format!("{number:03}"), &format!("new-{number}")).await);
    }
    cluster.pass(61).await;
    let found = await_claims(&cluster).await;
    assert!(found.contains("migrated: user/103 (email)\""), "{found}");
    assert!(!gets(&cluster, "bob", "38").await, "the remaining holder has claimed it");

    assert_eq!(cluster.ask("DELETE", "/v1/entities/user/103", &[], "").await.status, 204);
    cluster.pass(61).await;
    assert!(!findings(&cluster).await.contains("values-unclaimed"));
}

#[tokio::test(start_paused = true)]
async fn times_are_claimed_by_their_instants_once_the_version_has_risen() {
    let previous = Versions { newest: ClusterVersion::FLOOR.0, ..Versions::default() };
    let mut shop = Shop::start(|config| config.peer.versions = previous).await;
    let state = "state: t.object({ email: t.string({ format: 'date-time' }), wanted: t.string() })";
    shop.deploy(script("wanted", &format!("unique, {state}"))).await;

    // Owners of the previous release claim a time by its spelling, so all others must do the same.
    assert!(gets(&shop.0, "ann", "2030-01-01T12:00:00+02:00").await);
    assert!(gets(&shop.0, "bob", "2030-02-01T12:00:00+02:00").await);
    assert!(gets(&shop.0, "cy", "2030-02-01T10:00:00Z").await);

    shop.0.stop(0).await;
    shop.0.machines[0].config.peer.versions = Versions::default();
    shop.0.run(0).await.unwrap();
    shop.0.ready().await;
    shop.0.until("the duplicate is named", async || findings(&shop.0).await.contains("values-unclaimed")).await;
    await_claims(&shop.0).await;

    for (time, is_free) in
        [("2030-01-01T10:00:00Z", false), ("2030-01-01T05:00:00.0-05:00", false), ("2030-01-01T12:00:00Z", true)]
    {
        assert_eq!(gets(&shop.0, "dan", time).await, is_free, "{time}");
    }
}
