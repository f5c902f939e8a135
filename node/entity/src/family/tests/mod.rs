//! Commands that run and read relatives, rules on ancestors, and the end of a family, through worlds and scenarios.

mod club;
mod kinds;
mod queries;
mod rules;
mod stored;

use serde_json::{Value, json};

use super::*;
use crate::kinds::{Counter, CrdtSet};
use crate::testing::{Explore, Scenario, World};
use kinds::{Comment, Issue, Org, OrgCommand, Seat, all};

/// The org acme of ann, with two credits.
fn founded() -> World {
    World::new(all()).as_user("ann").when("org/acme", "found", json!({}))
}

fn org(world: &World) -> Value {
    world.entities().json("org").next().map_or_default(|(_, state)| state)
}

fn ids(world: &World, kind: &str) -> Vec<String> {
    world.entities().json(kind).map(|(id, _)| id.to_owned()).collect()
}

fn run(kind: &str, id: &str, command: &str) -> Value {
    json!({ "run": [kind, id, command, {}] })
}

fn unused(registry: &Registry, key: &EntityKey) -> Member {
    Member {
        version: 0,
        life: Life::Unused,
        state: registry.get(key.kind()).unwrap().initial(),
        last: super::LastState::Lost,
    }
}

/// Decides `try` on the issue acme/1 with the driver alone. The org exists with two credits, and nothing else does.
fn attempt(steps: Value, relatives: impl Fn(&EntityKey) -> bool) -> Result<Group, Halt> {
    let (registry, key) = (all(), EntityKey::new("org.issue", "acme/1").unwrap());
    let kind = registry.get("org.issue").unwrap();
    let command = kind.decode("try", json!({ "steps": steps }).to_string().as_bytes()).unwrap();
    let context = Context { now: crate::testing::start(), key: &key, version: 0, principal: "" };
    let (own, ambient) = (unused(&registry, &key), Ambient::new(1));
    let deciding =
        Deciding { registry: &registry, kind, own, command: &command, context, ambient, first: None, may_block: false };
    decide(
        deciding,
        &mut Members(|key: &EntityKey| {
            let state = registry.get("org").unwrap().state_from_json(br#"{"members":[],"credits":2}"#).unwrap();
            let org = Member { version: 5, life: Life::Exists, state, last: super::LastState::Lost };
            relatives(key).then(|| if key.kind() == "org" { org } else { unused(&registry, key) })
        }),
    )
}

/// A source for commands without queries.
struct Members<F>(F);

impl<F: Fn(&EntityKey) -> Option<Member>> Source for Members<F> {
    fn member(&mut self, key: &EntityKey) -> Option<Member> {
        self.0(key)
    }

    fn ahead(&mut self, _: &EntityKey, _: &dyn Kind) -> Result<Vec<Arc<Changed>>, Stopped> {
        Err(Stopped)
    }

    fn rows(&mut self, _: &Scan) -> Result<Vec<crate::indexes::Row>, Stopped> {
        Err(Stopped)
    }

    fn exist(&mut self, _: &[EntityKey]) -> Result<Vec<bool>, Stopped> {
        Err(Stopped)
    }

    fn states(&mut self, _: &dyn Kind, _: &[(EntityKey, Version)]) -> Result<Vec<State>, Stopped> {
        Err(Stopped)
    }
}

fn outcome(steps: Value) -> Result<Value, String> {
    match attempt(steps, |_| true).map(|group| group.verdict) {
        Ok(Verdict::Accepted(accepted)) => Ok(serde_json::from_slice(&accepted.reply).unwrap()),
        Ok(Verdict::Rejected(rejected)) => Err(format!("rejected with {}", rejected.reason)),
        Err(Halt::Failed(error)) => Err(error.to_string()),
        Err(halt) => panic!("{halt:?}"),
    }
}

#[test]
fn one_command_creates_parent_and_child() {
    assert_eq!(ids(&founded(), "org.seat"), ["acme/ann"]);
}

#[test]
fn a_user_erases_a_deleted_entity() {
    let (seat, deleted) = ("org.seat/acme/ann", || founded().principal("").when_deleted("org.seat/acme/ann"));
    deleted().as_user("bob").when(seat, "leave", json!({})).then_rejected("forbidden");
    let erased = deleted().as_user("ann").when(seat, "leave", json!({}));
    assert_eq!(ids(&erased.when(seat, "take", json!({})), "org.seat"), ["acme/ann"], "only an erased id is free");
}

#[test]
fn a_rejection_undoes_earlier_runs() {
    let twice = json!({ "steps": [run("org", "acme", "spend"), run("org", "acme", "spend")] });
    let world = founded().when("org.issue/acme/1", "open", json!({}));
    let world = world.principal("").when("org.issue/acme/2", "try", twice).then_rejected("no-credit");
    assert_eq!((org(&world)["credits"].clone(), ids(&world, "org.issue")), (json!(1), vec!["acme/1".to_owned()]));
}

#[test]
fn runs_on_one_entity_are_merged() {
    let steps = json!([run("org", "acme", "spend"), { "read": ["org", "acme"] }, run("org", "acme", "spend"),
        { "read": ["org.seat", "acme/bob"] }]);
    assert_eq!(outcome(steps.clone()), Ok(json!([1, { "members": [], "credits": 1 }, 0, null])));
    let relatives = attempt(steps, |_| true).unwrap().relatives;
    let shown = |it: &Relative| (it.key.to_string(), it.before.version, it.accepted.as_ref().map(|it| it.events.len()));
    let expected = [("org/acme".to_owned(), 5, Some(2)), ("org.seat/acme/bob".to_owned(), 0, None)];
    assert_eq!(relatives.iter().map(shown).collect::<Vec<_>>(), expected);
}

#[test]
fn a_rejected_group_only_reads() {
    let group = attempt(vec![run("org", "acme", "spend"); 3].into(), |_| true).unwrap();
    assert!(matches!(group.verdict, Verdict::Rejected(_)) && group.refuser == EntityKey::new("org", "acme").ok());
    assert!(matches!(&group.relatives[..], [Relative { accepted: None, .. }]));
}

#[test]
fn a_missing_relative_is_named() {
    let halt = attempt(json!([{ "read": ["org.seat", "acme/bob"] }]), |key| key.kind() == "org").unwrap_err();
    assert!(matches!(halt, Halt::Missing(key) if key.as_str() == "org.seat/acme/bob"));
}

#[test]
fn foreign_ids_read_as_absent() {
    let steps = json!([{ "read": ["org", "other"] }, { "read": ["org.seat", "bob"] }, { "read": ["org", ""] }]);
    assert_eq!(outcome(steps), Ok(json!([null, null, null])));
}

#[test]
fn foreign_ids_are_not_found_with_if_exists() {
    for id in ["bob", "other/bob", ""] {
        let error = outcome(json!([{ "take-if-exists": id }])).unwrap_err();
        assert!(error.contains("rejected with not-found"), "{id}: {error}");
    }
}

#[test]
fn mistakes_fail_the_whole_command() {
    let reads =
        |count, step| (0..count).map(|it| json!({ "read": ["org.seat", format!("acme/{}", it * step)] })).collect();
    assert!(outcome(reads(ENTITIES_MAX - 2, 1)).is_ok());
    for (steps, expected) in [
        (json!([run("org", "other", "spend")]), "belongs to another family"),
        (json!([run("counter", "acme", "add")]), "belongs to another family"),
        (json!([{ "read": ["counter", "acme"] }]), "belongs to another family"),
        (json!([run("org.nothing", "acme/1", "go")]), "there is no kind"),
        (json!([run("org.seat", "ann", "take")]), "has 2 segments"),
        (json!([run("org", "acme", "spnd")]), "there is no such command"),
        (json!([run("org.issue", "acme/1", "open")]), "in a cycle"),
        (json!(["postpone"]), "cannot have answer, tag, at or unchecked"),
        (json!(["erase"]), "list it in ERASING"),
        (json!([{ "run": ["org", "acme", "admit", { "user": 1 }] }]), "rejected with invalid-message"),
        (json!([run("org.issue.comment", "acme/2/1", "write")]), "rejected with not-found"),
        (json!([run("org.issue.comment", "acme/1/1", "write"), "idle"]), "rejected with not-found"),
        (json!([run("org", "acme", "close"), run("org", "acme", "spend")]), "rejected with id-retired"),
        (reads(ENTITIES_MAX - 1, 1), "the entities of a command"),
        (reads(ASKS_MAX + 1, 0), "the runs, reads and queries"),
    ] {
        let error = outcome(steps.clone()).unwrap_err();
        assert!(error.contains(expected), "{steps}: {error}");
    }
}

#[test]
fn a_caught_interruption_still_counts() {
    assert_eq!(outcome(json!(["catch"])), Ok(json!([1])));
}

#[test]
fn a_caught_rejection_still_ends_the_command() {
    let error = outcome(json!(["catch", "catch", "catch", { "read": ["org", "acme"] }])).unwrap_err();
    assert!(error.contains("rejected with no-credit"), "{error}");
}

/// Each reply depends on the runs before it, so the replies show that the runs took effect in the order of the loop.
#[test]
fn runs_may_follow_a_hash_map() {
    for _ in 0..20 {
        let names = ["a", "b", "c", "d"];
        let world = World::new(all()).when_command::<Org>("acme", OrgCommand::Found);
        let world = world.when("org.issue/acme/1", "try", json!({ "steps": [{ "seat-all": names }] }));
        assert_eq!(ids(&world, "org.seat").len(), names.len() + 1);

        assert_eq!(outcome(json!([{ "seat-all": names }])), Ok(json!([[1, 0, "no-credit", "no-credit"]])));
    }
}

#[test]
fn each_decision_knows_its_entity_for_logs() {
    let replies = outcome(json!(["name", run("org.issue", "acme/2", "name"), "name"]));
    assert_eq!(replies, Ok(json!(["org.issue/acme/1", ["org.issue/acme/2"], "org.issue/acme/1"])));
    assert_eq!(berth_types::running::current(), None);
}

#[test]
fn scenarios_have_typed_relatives() {
    let state = serde_json::from_value(json!({ "members": [], "credits": 9 })).unwrap();
    let issue = Scenario::new(Issue).relatives(&all()).given_state::<Org>("test", state).when("open", json!({}));
    assert_eq!(json!(issue.relative::<Org>("test"))["credits"], 8);
    assert!(issue.relative::<Seat>("test/ann").is_none());
}

#[test]
fn a_child_needs_its_parent() {
    World::new(all()).when("org.issue/acme/1", "open", json!({})).then_rejected("not-found");
}

#[test]
#[should_panic(expected = "has a slash, so it can have no children")]
fn a_slash_rules_out_children() {
    World::new(all()).as_user("ann").when("org/acme/1", "found", json!({}));
}

#[test]
fn a_root_with_a_slash_has_no_descendants() {
    let kinds = all();
    let below = |kind, id| {
        let key = EntityKey::new(kind, id).unwrap();
        kinds.descendant_kinds(&key).map(|kind| kind.name()).collect::<Vec<_>>()
    };
    assert_eq!(below("org", "acme"), ["org.issue", "org.issue.comment", "org.seat"]);
    assert_eq!(below("org.issue", "acme/1"), ["org.issue.comment"]);
    assert!(below("org", "acme/1").is_empty());
}

#[test]
fn children_go_with_their_parent() {
    let mut world = founded();
    for issue in ["acme/1", "acme/10"] {
        world = world.when(&format!("org.issue/{issue}"), "open", json!({}));
        world = world.when(&format!("org.issue.comment/{issue}/1"), "write", json!({}));
    }
    let world = world.principal("").when_deleted("org.issue/acme/1");
    assert_eq!(ids(&world, "org.issue.comment"), ["acme/10/1"]);
    let world = world.when_deleted("org.issue.comment/acme/1/1").then_rejected("not-found");
    let world = world.when("org.issue/acme/1", "open", json!({})).then_rejected("id-retired");
    let world = world.when("org/acme", "close", json!({}));
    assert!(["org", "org.seat", "org.issue", "org.issue.comment"].iter().all(|kind| ids(&world, kind).is_empty()));
    // The erasure has also freed the id of the issue that was only deleted.
    world.when("org/acme", "found", json!({})).when("org.issue/acme/1", "open", json!({}));
}

#[test]
fn a_scenario_has_given_relatives() {
    let org = |credits| json!({ "members": ["jwt:ann"], "credits": credits });
    Scenario::new(Issue)
        .relatives(&all())
        .when("open", json!({}))
        .then_rejected("no-credit")
        .given_relative("org/test", org(1))
        .as_user("ann")
        .when("open", json!({}))
        .then_relative("org/test", org(0))
        .when("assign", json!({ "to": "test/bob" }))
        .then_rejected("no-seat")
        .given_relative("org.seat/test/bob", json!({ "email": "" }))
        .when("assign", json!({ "to": "test/bob" }))
        .then_sees(json!({ "assignee": "test/bob" }))
        .as_user("eve")
        .then_sees_nothing()
        .when_erased()
        .then_deleted();
}

#[test]
fn a_search_reaches_every_command_of_a_family() {
    let search = || Explore::kinds(all()).without("try").without("counter/*").user("ann").sequences(48).steps(40);
    let issues =
        |entities: &crate::testing::Entities| entities.all::<Issue>().filter(|(id, _)| id.starts_with("ann/")).count();
    search().invariant("credits limit the issues", move |entities| issues(entities) <= 2).run();
    let failure =
        search().invariant("one issue is enough", move |entities| issues(entities) <= 1).try_run().unwrap_err();
    assert_eq!(failure.steps(), 3, "{failure}");
}

#[test]
fn a_search_uses_the_given_parents() {
    let search = |orgs: &[&str]| {
        let search = Explore::kinds(all()).without("try").without("counter/*").without("org/*").without_deletions();
        let found = |search: Explore<World>, org| search.given(&format!("org/{org}"), "found", json!({}));
        orgs.iter().fold(search.sequences(32).steps(40), found)
    };
    // The invariant fails once a command has created such an entity.
    let reaches = |search: Explore<World>, kind: &'static str, prefix: &'static str| {
        let search = search.invariant("absent", move |all| !all.json(kind).any(|(id, _)| id.starts_with(prefix)));
        search.try_run().is_err_and(|failure| failure.steps() > 0)
    };

    assert!(reaches(search(&["acme"]), "org.issue", "acme/"));
    assert!(reaches(search(&["acme"]), "org.issue.comment", "acme/"));
    assert!(reaches(search(&["acme", "bolt", "core"]), "org.issue", "core/"));
    assert!(reaches(search(&["acme"]).ids("org.issue", ["seven"]), "org.issue", "acme/seven"));
    assert!(!reaches(search(&["acme", "bolt"]).ids("org", ["bolt"]), "org.issue", "acme/"));

    let report = search(&[]).try_run().unwrap_err().to_string();
    assert!(report.contains("create that with `given`, or name it with `ids`"), "{report}");
}

#[test]
fn broken_families_are_refused() {
    let refusal = |kinds: Registry| kinds.check_complete().unwrap_err().to_string();
    let orphan = refusal(Registry::new().add(Org).unwrap().add(Comment).unwrap());
    assert!(orphan.contains("a child of the kind org.issue, but there is no such kind"), "{orphan}");
    let dangling = refusal(Registry::new().add(Org).unwrap().add(Issue).unwrap());
    assert!(dangling.contains("a reference to \"org.seat\""), "{dangling}");
    let replicated = refusal(Registry::new().add_replicated(CrdtSet).unwrap().add(kinds::BelowSet).unwrap());
    assert!(replicated.contains("a replicated kind has no children"), "{replicated}");
    assert!(Registry::new().add(Seat).unwrap().add(Counter).unwrap().add(Org).unwrap().check_complete().is_ok());
}
