//! Rules with several conditions, on ancestors, and on claims.

use berth_types::access::User;
use berth_types::caller::Claims;
use proptest::prelude::*;

use super::*;
use crate::Who::{All, Anyone, Claim, ClaimIn, Id, In, New};
use crate::access::{Access, Declared, Range};
use crate::{Allow, Who};

/// The rules as those of the kind `org.seat`.
fn declare(rules: &[Allow]) -> Result<Access, String> {
    let kinds = all();
    let description = serde_json::from_slice(kinds.get("org.seat").unwrap().description()).unwrap();
    let access = Access::new(Declared { rules, shown_state: &[], shown_events: &[], shown_past: true }, &description);
    let access = access.map_err(|error| error.to_string())?.unwrap();
    access.check_ancestors(|kind| Some(kinds.get(kind)?.state_schema())).map_err(|error| error.to_string())?;
    Ok(access)
}

fn acme(state: Value) -> [(EntityKey, Bytes); 1] {
    [(EntityKey::new("org", "acme").unwrap(), state.to_string().into())]
}

#[test]
fn only_rules_with_new_create_children() {
    founded()
        .when("org.issue/acme/1", "assign", json!({ "to": "acme/ann" }))
        .then_rejected("forbidden")
        .as_user("eve")
        .when("org.issue/acme/1", "open", json!({}))
        .then_rejected("forbidden")
        .as_user("ann")
        .when("org.issue/acme/1", "open", json!({}))
        .when("org.issue/acme/1", "open", json!({}))
        .then_rejected("forbidden")
        .when("org.issue/acme/1", "assign", json!({ "to": "acme/ann" }));
}

#[test]
fn an_erased_member_can_return() {
    let world = founded().as_user("eve").when("org.seat/acme/ann", "leave", json!({})).then_rejected("forbidden");
    let world = world.as_user("ann").when("org.seat/acme/ann", "leave", json!({}));
    assert!(ids(&world, "org.seat").is_empty());
    world.when("org.seat/acme/ann", "take", json!({}));
}

#[test]
fn no_stranger_takes_an_erased_tenant() {
    let world = founded().when("org/acme", "close", json!({}));
    world.as_user("eve").when("org/acme", "found", json!({})).then_rejected("forbidden");
}

#[test]
fn an_erasure_leaves_no_history() {
    Scenario::new(Seat)
        .relatives(&all())
        .when("take", json!({ "email": "old@example.com" }))
        .when("leave", json!({}))
        .when("take", json!({}))
        .then_version(3)
        .then_sees_events(["berth-deleted", "set"]);
}

#[test]
fn a_claim_is_compared_with_a_field() {
    let invited = |email| Scenario::new(Seat).relatives(&all()).when("take", json!({ "email": email })).as_user("bob");
    invited("b@x").claim("email", "b@x").then_sees_nothing().claim("verified", true).then_sees(json!({}));
    invited("b@x").claim("verified", true).claim("email", "e@x").then_sees_nothing();
    invited("").claim("verified", true).claim("email", "").then_sees_nothing();
}

#[test]
fn wrong_conditions_are_refused() {
    for (who, expected) in [
        (All(&[]), "without conditions"),
        (All(&[New, In("email")]), "a new entity has no state yet"),
        (In("@orgs.members"), "no field of an ancestor"),
        (In("@org.seat.email"), "no field of that ancestor's state; the state has: credits, members"),
        (In("@org"), "no field of an ancestor"),
        (ClaimIn("email", "@org.credits"), "not a text, an array of texts or a map"),
    ] {
        let error = declare(&[Allow::run(&["take"], who)]).unwrap_err();
        assert!(error.contains(expected), "{who:?}: {error}");
    }
    assert!(declare(&[Allow::read(All(&[Anyone, New]))]).unwrap_err().contains("uses New for reading"));
}

#[test]
fn a_range_needs_every_condition() {
    let access = declare(&[Allow::read(All(&[In("@org.members"), ClaimIn("email", "email")]))]).unwrap();
    let claims = Claims::from_json(r#"{"email":"a@x"}"#).unwrap();
    let covers = |email, member| {
        let range = Range { fixed: &[("email", email)], ancestors: &acme(json!({ "members": [member] })) };
        access.readers().covers(User { principal: "jwt:ann", claims: &claims }, &range)
    };
    assert_eq!([covers("a@x", "jwt:ann"), covers("b@x", "jwt:ann"), covers("a@x", "jwt:bob")], [true, false, false]);
}

#[test]
fn cached_members_follow_the_state() {
    let (access, claims) = (declare(&[Allow::read(In("@org.members"))]).unwrap(), Claims::default());
    let (key, user) = (EntityKey::new("org.seat", "acme/a").unwrap(), User { principal: "jwt:77", claims: &claims });
    for (credits, members, rest) in [(1, 100, 1), (1, 100, 2), (22, 100, 2), (22, 77, 2), (22, 78, 2), (1, 77, 1)] {
        let listed: Vec<_> = (0..members).map(|number| format!("jwt:{number}")).collect();
        let org = acme(json!({ "credits": credits, "members": listed, "rest": rest }));
        assert_eq!(access.readers().includes_reader(user, &key, None, &org), members > 77, "{credits} {members}");
    }
}

const CONDITIONS: [Who; 7] =
    [Anyone, Id, Claim("c", "a"), In("email"), In("@org.members"), ClaimIn("c", "email"), ClaimIn("c", "@org.members")];

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::with_cases(48) })]

    /// A node checks the states, and a gateway the list of readers.
    #[test]
    fn nodes_and_gateways_agree_on_joint_rules(
        conditions in prop::sample::subsequence(&CONDITIONS, 1..=3),
        texts in prop::collection::vec("(k:)?[ab]?", 3),
    ) {
        let access = declare(&[Allow::read(All(conditions.leak()))]).unwrap();
        let (key, state) = (EntityKey::new("org.seat", "acme/a").unwrap(), json!({ "email": texts[0] }).to_string());
        let (state, org) = (Some(state.as_bytes()), acme(json!({ "members": texts[1..] })));
        for claim in [json!("a"), json!(["b", "k:a"]), json!("")] {
            let claims = Claims::from_json(&json!({ "c": claim }).to_string()).unwrap();
            for principal in ["", "k:a", "k:b"] {
                let user = User { principal, claims: &claims };
                let expected = access.readers().includes_reader(user, &key, state, &org);
                for only in [None, Some(principal)] {
                    prop_assert_eq!(access.readers().list(&key, state, &org, only).include(user, key.id()), expected);
                }
            }
        }
    }
}
