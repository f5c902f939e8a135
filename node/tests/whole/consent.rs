//! A deployment gives end users no more of the stored data until somebody accepts that by name, and it must have guards.

use berth_node::config::EndpointConfig;
use berth_node::entity::script::{GUARDED_SOURCE, STRICT_MODULE};
use berth_shared::auth;
use berth_shared::views::release_view::Proposal;
use berth_testkit::{GatewayConfig, TestCluster};
use serde_json::{Value, json};

use crate::rollbacks::{KEY, Shop, accepting, with};

const OWNER: &str = "allow.read({ in: 'owner' })";
const STAFF: &str = "allow.read({ claim: 'role', value: 'staff' })";
const FIX: &str = "commands: { set: all, fix: all }, decide: { set, fix: set }";
/// Gives the kind `slip` the further field `extra`, and shows it.
const EXTRA: &str = "state: t.object({ ...fields, extra: t.optional(t.any()) }), shownState: ['title', 'extra']";
/// Replays the hidden `boss` into the shown `title`.
const REPLAY: &str =
    "stateVersion: 1, migrate: 'replay', evolve: { ...evolve, set: (_, it) => ({ ...it, title: it.boss }) }";

/// The kind `slip`, of which its owner sees the `title` and the event `noted`. `more` may replace members.
fn slip(more: &str) -> Value {
    let source = format!(
        r#"import {{ allow, kind, t }} from "berth";
        const text = t.string();
        const fields = {{ owner: text, boss: text, title: text, cents: t.integer(), born: t.time(), notes: t.array(text) }};
        const [all, note] = [t.object(fields), t.object({{ text, by: t.optional(text) }})];
        const set = (_, data) => ({{ events: [{{ type: "set", data }}, {{ type: "noted", data: {{ text: "hi", by: "hr" }} }}] }});
        const evolve = {{ set: (_, data) => data, noted: (state) => state }};
        kind({{ name: "slip", state: all, commands: {{ set: all }}, events: {{ set: all, noted: note }}, decide: {{ set }}, evolve,
            initial: {{ owner: "", boss: "", title: "", cents: 0, born: "2000-01-01T00:00:00Z", notes: [] }},
            access: [{OWNER}], shownState: ["title"], shownEvents: ["noted"], expiresAt: () => null, {more} }});"#
    );
    json!({ "modules": { "slip.js": source } })
}

/// A release whose migration fills the shown field `extra` with this expression.
fn filling(expression: &str) -> String {
    format!("{EXTRA}, stateVersion: 1, migrate: (old) => ({{ ...old, extra: {expression} }})")
}

async fn store_slip(shop: &Shop) {
    let state = json!({
        "owner": "key:ann", "boss": "key:ops", "title": "May", "cents": 420_000, "born": "1984-09-30T00:00:00Z", "notes": ["late"],
    });
    assert_eq!(shop.run("slip/1/set", state).await.status, 200);
}

async fn with_one_slip() -> Shop {
    let shop = Shop::start(|_| {}).await;
    shop.deploy(slip("")).await;
    store_slip(&shop).await;
    shop
}

/// The names that the release still needs.
pub(crate) async fn consents(shop: &Shop, release: Value) -> Vec<String> {
    let changes: Vec<Value> = serde_json::from_str(&shop.deploy(with(release, "dryRun", json!(true))).await).unwrap();
    changes.iter().filter_map(|change| Some(change["accept"].as_str()?.to_owned())).collect()
}

#[tokio::test(start_paused = true)]
async fn each_new_access_has_a_name() {
    let shop = with_one_slip().await;
    for (more, name) in [
        ("access: [allow.read('anyone')]".to_owned(), "read/anyone"),
        (format!("access: [{OWNER}, allow.run(['set'], 'anyone')]"), "run/set/anyone"),
        (format!("access: [{OWNER}, allow.run(['set'], 'new')]"), "run/set/new"),
        (format!("access: [{OWNER}, allow.delete('id')]"), "delete/id"),
        ("access: []".to_owned(), "no-rules"),
        ("shownState: ['title', 'cents']".to_owned(), "state/cents"),
        ("shownEvents: ['noted', 'set']".to_owned(), "events/set"),
        ("shownPast: true".to_owned(), "past"),
        ("expiresAt: undefined".to_owned(), "later-expiry"),
        ("erasing: ['set']".to_owned(), "erasing/set"),
        (format!("{FIX}, access: [{OWNER}, allow.run(['fix'], 'id')]"), "run/fix/id"),
        (format!("access: [{OWNER}.shows({{ state: ['cents'] }})]"), "read/in:owner/state/cents"),
        (format!("access: [{OWNER}.shows({{ events: ['set'] }})]"), "read/in:owner/events/set"),
        ("stateVersion: 1, migrate: (old) => ({ ...old, owner: old.boss })".to_owned(), "members/owner"),
        ("stateVersion: 1, migrate: (old) => ({ ...old, title: `May for ${old.boss}` })".to_owned(), "state/title"),
        (REPLAY.to_owned(), "state/title"),
        (filling("old.cents / 100"), "state/extra"),
        (filling("old.cents > 100000"), "state/extra"),
        (filling("old.notes.length"), "state/extra"),
        (filling("new Date(old.born).getUTCMonth()"), "state/extra"),
        (filling("old.boss.match(/^key:(.*)/)[1]"), "state/extra"),
    ] {
        // Some of these migrations also overwrite a value.
        let answer = shop.admin("PUT", "/v1/deployment", &accepting(slip(&more), "slip/drop")).await;
        let refusal = answer.json()["detail"].take();
        let names: Vec<_> = refusal.as_str().unwrap_or_default().split("pass --accept slip/").skip(1).collect();
        assert_eq!((answer.status, names), (422, vec![name]), "{more}");
    }
    assert_eq!(shop.admin("GET", "/v1/deployment", &Value::Null).await.json()["deployment"]["number"], 1);
}

#[tokio::test(start_paused = true)]
async fn harmless_releases_need_no_consent() {
    let shop = with_one_slip().await;
    let new_event = "events: { set: all, noted: note, paid: note }, evolve: { ...evolve, paid: (it) => it }";
    for more in [
        EXTRA.to_owned(),
        format!("{new_event}, shownEvents: ['noted', 'paid']"),
        FIX.to_owned(),
        format!("shownState: [], access: [{OWNER}.shows({{ state: ['title'] }})]"),
        "access: [allow.read({ in: 'owner' }, { claim: 'role', value: 'staff' })]".to_owned(),
        "stateVersion: 1, migrate: 'replay'".to_owned(),
        "stateVersion: 1, migrate: (old) => ({ ...old, born: new Date(old.born).toISOString() })".to_owned(),
        filling("old.title.toUpperCase()"),
        filling("420000"),
    ] {
        assert_eq!(consents(&shop, slip(&more)).await, [""; 0], "{more}");
    }
}

#[tokio::test(start_paused = true)]
async fn tests_of_hidden_values_need_consent() {
    let shop = with_one_slip().await;
    for test in [
        "old.cents > 0",
        "old.cents >= 0",
        "old.cents < 1e9",
        "old.cents === null",
        "old.boss !== ''",
        "old.notes.length > 0",
        "old.notes.length > 5",
        "old.born < '2030'",
        // It fails if all hidden values are empty at once.
        "old.boss.match(/:/).length > 0 && old.cents !== 0",
    ] {
        assert_eq!(consents(&shop, slip(&filling(test))).await, ["slip/state/extra"], "{test}");
    }
}

#[tokio::test(start_paused = true)]
async fn deleted_entities_are_tried_too() {
    let shop = with_one_slip().await;
    let copy = slip(&filling("old.notes[0]"));
    assert_eq!(shop.0.ask("DELETE", "/v1/entities/slip/1", &[], "").await.status, 204);
    assert_eq!(consents(&shop, copy.clone()).await, ["slip/state/extra"]);
    assert_eq!(consents(&shop, slip(REPLAY)).await, ["slip/state/title"]);

    // The slip keeps its state version, so any later function may be the one that migrates it.
    shop.deploy(slip(&filling("'none'"))).await;
    shop.0.pass(3).await;
    assert_eq!(consents(&shop, copy.clone()).await, ["slip/state/extra"]);

    assert_eq!(shop.0.ask("DELETE", "/v1/entities/slip/1?erase=true", &[], "").await.status, 204);
    assert_eq!(consents(&shop, copy).await, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn creating_below_stored_entities_needs_consent() {
    let family = |who: &str| {
        let source = format!(
            r#"import {{ allow, kind, t }} from "berth";
            const send = () => ({{ events: [{{ type: "sent", data: {{}} }}] }});
            const define = (name, more) => kind({{ name, state: t.object({{ managers: t.array(t.string()) }}),
                initial: {{ managers: [] }}, commands: {{ send: t.object({{}}) }}, events: {{ sent: t.object({{}}) }},
                decide: {{ send }}, evolve: {{ sent() {{}} }}, ...more }});
            define("org", {{}});
            define("org.invitation", {{ access: [allow.run(["send"], {who})] }});"#
        );
        json!({ "modules": { "org.js": source } })
    };
    let managers = family("'new', { in: '@org.managers' }");
    let strangers = family("'new'");
    let shop = Shop::start(|_| {}).await;
    shop.deploy(managers.clone()).await;
    assert_eq!(consents(&shop, strangers.clone()).await, [""; 0]);

    assert_eq!(shop.run("org/acme/send", json!({})).await.status, 200);
    assert_eq!(consents(&shop, strangers.clone()).await, ["org.invitation/run/send/new"]);

    shop.deploy(accepting(strangers, "org.invitation/run")).await;
    assert_eq!(consents(&shop, managers).await, [""; 0], "the narrower rule needs none");
}

#[tokio::test(start_paused = true)]
async fn commands_open_only_with_consent() {
    let open = |command: &str| {
        slip(&format!("{FIX}, access: [{OWNER}, allow.run(['fix'], 'anyone')]").replace("fix", command))
    };
    let shop = Shop::start(|_| {}).await;
    shop.deploy(open("fix")).await;
    store_slip(&shop).await;

    shop.deploy(slip("")).await;
    assert_eq!(consents(&shop, open("fix")).await, ["slip/run/fix/anyone"], "a rollback");

    shop.deploy(slip(&format!("{FIX}, internal: ['fix']"))).await;
    for command in ["fix", "renamed"] {
        assert_eq!(consents(&shop, open(command)).await, [format!("slip/run/{command}/anyone")]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_relative_runs_commands_only_with_consent() {
    let shop = with_one_slip().await;
    for (name, expected) in [("slip.remark", &["slip.remark/run/set/new"][..]), ("remark", &[])] {
        let mut release = slip("");
        let other = slip(&format!("name: '{name}', access: [{OWNER}, allow.run(['set'], 'new')]"));
        release["modules"]["other.js"] = other["modules"]["slip.js"].clone();
        assert_eq!(consents(&shop, release).await, expected, "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_returning_kind_is_asked_about_everything() {
    let rules = "access: [allow.run(['set'], 'id')], shownState: [], shownEvents: []";
    let guarded = format!("{rules}, deletable: () => false");
    let shop = Shop::start(|_| {}).await;
    shop.deploy(slip(&guarded)).await;
    store_slip(&shop).await;
    shop.deploy(json!({ "modules": {}, "remove": ["slip"], "accept": ["slip/deletable"] })).await;

    for (more, expected) in [
        (format!("{guarded}, access: [allow.run(['set'], 'anyone')]"), &["slip/run/set/anyone"][..]),
        (format!("{guarded}, access: []"), &["slip/no-rules"]),
        (rules.to_owned(), &["slip/run/set/id", "slip/deletable"]),
        (format!("{guarded}, access: [{OWNER}], shownPast: true"), &["slip/read/in:owner", "slip/past"]),
    ] {
        assert_eq!(consents(&shop, slip(&more)).await, expected, "{more}");
    }
}

#[tokio::test(start_paused = true)]
async fn wider_bodies_and_replies_need_consent() {
    let release = |body: &str, reply: &str| {
        slip(&format!(
            "commands: {{ set: all, fix: t.object({{ {body} }}) }}, decide: {{ set, fix: () => ({{}}) }},
            reply: t.nullable(t.object({{ {reply} }})), access: [{OWNER}, allow.run(['fix'], {{ in: 'owner' }})]"
        ))
    };
    let shop = Shop::start(|_| {}).await;
    shop.deploy(release("cents: t.optional(t.integer())", "")).await;
    store_slip(&shop).await;
    shop.deploy(release("", "")).await;

    assert_eq!(consents(&shop, release("title: t.optional(text)", "")).await, [""; 0]);
    assert_eq!(consents(&shop, release("cents: t.optional(t.number())", "")).await, ["slip/run/fix/body/cents"]);
    assert_eq!(consents(&shop, release("", "boss: text")).await, ["slip/reply/boss"]);
}

#[tokio::test(start_paused = true)]
async fn a_longer_retention_of_shown_events_needs_consent() {
    let shop = Shop::start(|_| {}).await;
    shop.deploy(slip("retention: { for: '1d' }")).await;
    store_slip(&shop).await;

    for more in ["", "retention: { for: '2d' }"] {
        assert_eq!(consents(&shop, slip(more)).await, ["slip/longer-retention"], "{more}");
    }
    assert_eq!(consents(&shop, slip("shownEvents: []")).await, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn renamed_members_need_no_consent() {
    let family = |field: &str, migration: &str| {
        let source = format!(
            r#"import {{ allow, kind, t }} from "berth";
            const names = t.array(t.string());
            const define = (name, state, initial, who, more) => kind({{ name, state, initial, commands: {{ set: state }},
                events: {{ set: state }}, decide: {{ set: (_, data) => ({{ events: [{{ type: "set", data }}] }}) }},
                evolve: {{ set: (_, data) => data }}, ...more,
                access: [allow.read(who), allow.run(["set"], who), allow.delete(who)] }});
            define("club", t.object({{ {field}: names, guests: names }}), {{ {field}: [], guests: [] }}, {{ in: "{field}" }},
                {{ shownState: ["{field}"], {migration} }});
            define("club.post", t.object({{}}), {{}}, {{ in: "@club.{field}" }}, {{}});"#
        );
        json!({ "modules": { "club.js": source } })
    };
    let renaming = |people: &str| {
        family("people", &format!("stateVersion: 1, migrate: (old) => ({{ people: {people}, guests: old.guests }})"))
    };
    let shop = Shop::start(|_| {}).await;
    shop.deploy(family("members", "")).await;
    assert_eq!(shop.run("club/a/set", json!({ "members": ["key:ops"], "guests": ["key:eve"] })).await.status, 200);
    assert_eq!(shop.run("club.post/a/1/set", json!({})).await.status, 200);

    let widening = consents(&shop, renaming("[...old.members, ...old.guests]")).await;
    assert!(widening.contains(&"club/members/people".to_owned()), "{widening:?}");

    let changes = shop.deploy(renaming("old.members")).await;
    assert!(!changes.contains("goes away"), "{changes}");
    shop.0.until("the member reads on", async || shop.status("GET", "club.post/a/1", &[KEY]).await == 200).await;
}

#[tokio::test(start_paused = true)]
async fn lost_additions_get_warnings() {
    let adding = format!("access: [{OWNER}, {STAFF}.shows({{ state: ['cents'], events: ['set'] }})]");
    let shop = Shop::start(|_| {}).await;
    shop.deploy(slip(&adding)).await;
    let changes = async |more: &str| shop.deploy(with(slip(more), "dryRun", json!(true))).await;

    let lost = changes(&format!("access: [{OWNER}, {STAFF}]")).await;
    for part in ["/cents of the state", r#"the event \"set\""#] {
        assert!(lost.contains(&format!("role=staff would no longer see {part}")), "{lost}");
    }

    let kept =
        changes(&format!("access: [{OWNER}, {STAFF}], shownState: ['title', 'cents'], shownEvents: ['noted', 'set']"))
            .await;
    assert!(!kept.contains("no longer see"), "{kept}");
}

#[tokio::test(start_paused = true)]
async fn empty_kinds_and_development_need_no_consent() {
    for is_development in [false, true] {
        let shop = Shop::start(|config| config.scripts.development = is_development).await;
        shop.deploy(slip("")).await;
        if is_development {
            store_slip(&shop).await;
        }
        shop.deploy(slip("access: [allow.read('anyone')], shownState: ['cents'], shownPast: true")).await;
    }
}

#[tokio::test(start_paused = true)]
async fn each_reader_has_fields_of_their_own() {
    let shop = Shop::start(|_| {}).await;
    let staff = format!("{STAFF}.shows({{ state: ['cents'] }})");
    shop.deploy(slip(&format!("access: [{OWNER}, {staff}]"))).await;
    store_slip(&shop).await;

    let copy = "stateVersion: 1, migrate: (old) => ({ ...old, extra: old.cents }), \
                state: t.object({ ...fields, extra: t.optional(t.integer()) })";
    let both = format!("{STAFF}.shows({{ state: ['cents', 'extra'] }})");
    for (more, expected) in [
        (format!("access: [{OWNER}, {staff}], shownState: ['title', 'cents']"), &["slip/state/cents"][..]),
        (format!("access: [{OWNER}, {both}], {copy}"), &[]),
        (
            format!("access: [{OWNER}.shows({{ state: ['extra'] }}), {staff}], {copy}"),
            &["slip/read/in:owner/state/extra"],
        ),
    ] {
        assert_eq!(consents(&shop, slip(&more)).await, expected, "{more}");
    }
}

#[tokio::test(start_paused = true)]
async fn consent_covers_one_deployment() {
    let shop = with_one_slip().await;
    let open = |accepted: &[&str]| with(slip("access: [allow.read('anyone')]"), "accept", json!(accepted));
    let status = async || shop.0.ask("GET", "/v1/entities/slip/1", &[KEY], "").await.status;
    let of_chart = "slip/read/anyone@0123456789ab";

    shop.deploy(open(&[of_chart])).await;
    shop.deploy(open(&[of_chart])).await;
    assert_eq!(status().await, 200);
    shop.deploy(slip("")).await;

    shop.refuses(open(&[]), "--accept slip/read/anyone").await;
    shop.refuses(open(&[of_chart]), "has counted for deployment 2").await;
    assert_eq!(status().await, 404);
    shop.deploy(open(&["slip/read/anyone"])).await;
    assert_eq!(status().await, 200);
}

#[tokio::test(start_paused = true)]
async fn fields_that_return_need_consent() {
    let shop = with_one_slip().await;
    shop.deploy(slip(EXTRA)).await;
    shop.deploy(slip("")).await;
    // Further fields are harmless, however many were rolled back.
    for name in ["second", "third"] {
        shop.deploy(slip(&EXTRA.replace("extra", name))).await;
        shop.deploy(slip("")).await;
    }
    shop.deploy(slip("events: { set: all, noted: t.object({ text }) }")).await;

    let changed = slip(&format!("{EXTRA} /* With this comment, it is no rollback. */"));
    assert_eq!(consents(&shop, changed).await, ["slip/state/extra", "slip/events/noted/by"]);
}

#[tokio::test(start_paused = true)]
async fn a_removed_kind_stays_closed() {
    let everybody = auth::Config { anonymous_roles: vec!["read".to_owned()], ..auth::Config::default() };
    let hash = "sha256:69a5265506c94c77b787a7d7377b7685a0eff82e33920a71e7ee22cd6154953e".to_owned();
    let key = auth::ApiKey { name: "ops".into(), hash, roles: vec!["write".into()], ..auth::ApiKey::default() };
    let gateway = GatewayConfig { auth: auth::Config { keys: vec![key], ..everybody }, ..GatewayConfig::default() };
    let nodes = TestCluster::nodes(1).configure(|config| config.scripts.enabled = true);
    let cluster = nodes.with_gateway_config(gateway).start().await;
    let deploy = async |body| {
        let proposal: Proposal = serde_json::from_value(body).unwrap();
        cluster.gateways[0].deploy(proposal).await.unwrap();
        cluster.pass(3).await;
    };

    deploy(slip("")).await;
    let state = r#"{"owner":"","boss":"","title":"","cents":1,"born":"1984-09-30T00:00:00Z","notes":[]}"#;
    assert_eq!(cluster.ask("POST", "/v1/entities/slip/1/set", &[KEY], state).await.status, 200);
    deploy(json!({ "modules": {}, "remove": ["slip"] })).await;
    assert_eq!(cluster.ask("GET", "/v1/entities/slip/1", &[KEY], "").await.status, 200);
    assert_eq!(cluster.get("/v1/entities/slip/1").await.status, 404);
}

#[tokio::test(start_paused = true)]
async fn only_a_rollback_may_lack_guards() {
    let mut shop = with_one_slip().await;
    shop.0.stop(0).await;
    shop.0.machines[0].config.scripts.takes_unguarded = false;
    shop.0.run(0).await.unwrap();
    shop.0.ready().await;

    let mut next = slip(EXTRA);
    shop.refuses(next.clone(), "`berth deploy --out`").await;
    next["modules"][STRICT_MODULE] = json!("import \"berth/strict\";\n");
    shop.refuses(next.clone(), "lack the guards").await;
    assert_eq!(shop.deploy(slip("")).await, "[]", "the serving files may be sent again");

    next["modules"][STRICT_MODULE] = json!(GUARDED_SOURCE);
    shop.deploy(next).await;
    assert!(shop.deploy(slip("")).await.contains("these files lack guards"));
    store_slip(&shop).await;
}

#[tokio::test(start_paused = true)]
async fn calls_lose_their_retries_only_with_consent() {
    let shop = Shop::start(|config| {
        for (name, key_header) in [("mail", None), ("bank", Some("idempotency-key".to_owned()))] {
            let endpoint = EndpointConfig { url: "http://provider".to_owned(), key_header, ..Default::default() };
            config.endpoints.insert(name.to_owned(), endpoint);
        }
    })
    .await;
    let release = |note: &str| slip(&format!("endpoints: ['mail', 'bank'] /* {note} */"));
    let guarded = |note: &str| {
        let mut release = release(note);
        release["modules"][STRICT_MODULE] = json!(GUARDED_SOURCE);
        release
    };
    shop.deploy(release("of 0.7.0")).await;

    assert_eq!(consents(&shop, guarded("first")).await, ["slip/retries/mail"]);
    shop.refuses(guarded("first"), "set `key_header` in [endpoints.mail]").await;
    shop.deploy(accepting(guarded("first"), "slip/retries")).await;
    assert_eq!(consents(&shop, guarded("second")).await, [""; 0]);
}
