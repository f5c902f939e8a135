//! Searches find planted bugs, pass correct kinds, and refuse to pass without having tested anything.

mod pasted;
mod planted;
mod worlds;

use std::panic::{AssertUnwindSafe, catch_unwind};

use serde_json::{Value, json};

use super::random::Random;
use super::values::Values;
use crate::kinds::{Account, Cart, Counter, Document, Reminder, Topic, Transfer};
use crate::testing::{Entities, Explore, World, start};
use crate::{Outcome, Registry};
use planted::{Bug, seat};

fn panic_of(test: impl FnOnce()) -> String {
    catch_unwind(AssertUnwindSafe(test)).unwrap_err().downcast_ref::<String>().unwrap().clone()
}

fn transfers() -> Explore<World> {
    Explore::kinds(Registry::new().add(Account).unwrap().add(Transfer).unwrap()).without_deletions()
}

fn money(all: &Entities) -> i128 {
    all.all::<Account>().map(|(_, account)| i128::from(account.balance_cents)).sum()
}

fn paid_in(all: &Entities) -> i128 {
    let cents = |(_, body): (&str, &Value)| i128::from(body["amountCents"].as_u64().unwrap());
    let sum = |command| all.accepted("account", command).map(cents).sum::<i128>();
    sum("deposit") - sum("withdraw")
}

#[test]
fn planted_bugs_are_found_and_shrunk() {
    for (bug, cause) in [
        (Bug::LargeVoucher, r#"the invariant "nobody is owed money" does not hold"#),
        (Bug::LateResult, r#"the invariant "a paid seat has a guest" does not hold"#),
        (Bug::EarlyHold, r#"the invariant "a paid seat does not expire" does not hold"#),
        (Bug::RefusedTicket, "kind seat panicked in decide: printers never fail"),
        (Bug::Overflow, "kind seat panicked in decide: it fits"),
        (Bug::SkippedField, "replaying the events gives another state"),
        (Bug::ReusedCode, r#"the invariant "a guest pays once" does not hold"#),
    ] {
        for seed in 0..2 {
            let failure = seat(bug).without_deletions().seed(seed).try_run().unwrap_err();
            assert!(failure.to_string().contains(cause) && failure.steps() <= 5, "{bug:?}: {failure}");
        }
    }
    seat(Bug::None).without_deletions().sequences(64).run();
}

#[test]
fn a_deletion_is_a_step_too() {
    let explore = Explore::kinds(Registry::new().add(Account).unwrap());
    let failure = explore.invariant("no money vanishes", |all| money(all) == paid_in(all)).try_run().unwrap_err();
    assert!(failure.steps() == 3 && failure.to_string().contains(".when_deleted(\"account/a\")"), "{failure}");
}

#[test]
fn the_example_kinds_pass() {
    Explore::new(Account)
        .invariant("closed ones are empty", |account| account.open || account.balance_cents == 0)
        .sequences(32)
        .run();
    Explore::new(Cart)
        .invariant("the total is the sum", |cart| {
            cart.total_cents
                == cart.items.values().map(|item| u64::from(item.quantity) * item.unit_price_cents).sum::<u64>()
        })
        .sequences(32)
        .run();
    Explore::new(Counter).sequences(32).run();
    Explore::new(Document).sequences(32).run();
    Explore::new(Reminder).sequences(32).run();
    Explore::new(Topic).message("cart/a", "subscribe", json!({ "command": "hear" })).sequences(32).run();
    Explore::new(Transfer).answer("deposited", Outcome::Rejected("not-open".into())).sequences(32).run();
}

#[test]
fn transfers_lose_no_money() {
    transfers()
        .sequences(48)
        .invariant("no money appears", |all| money(all) <= paid_in(all))
        .invariant_at_rest("no money vanishes", |all| money(all) == paid_in(all))
        .run();
}

#[test]
fn invariants_apply_after_the_given_commands() {
    let funded = |cents: i128| {
        let opened = transfers().given("account/a", "open", json!({})).without("deposit").without("withdraw");
        let funded = opened.given("account/a", "deposit", json!({ "amountCents": 10 })).sequences(16);
        funded.invariant_at_rest("no money vanishes", move |all| money(all) == cents)
    };
    funded(10).run();
    let report = funded(11).try_run().unwrap_err().to_string();
    assert!(
        report.starts_with(r#"after the given commands, the invariant "no money vanishes" does not hold"#),
        "{report}"
    );
    let failure = funded(10).invariant("money is never under way", |all| money(all) == 10).try_run().unwrap_err();
    assert_eq!(failure.steps(), 2, "{failure}");
}

#[test]
fn a_seed_repeats_its_report() {
    let report = |seed| seat(Bug::LargeVoucher).seed(seed).try_run().unwrap_err().to_string();
    assert_eq!(report(3), report(3));
}

#[test]
fn unreached_commands_fail_the_test() {
    let closed = || Explore::new(Account).without("open").sequences(20);
    let report = closed().exempt("close").try_run().unwrap_err().to_string();
    let lines: Vec<_> = report.lines().collect();
    assert!(
        lines.len() == 4 && lines[1].starts_with("  deposit: ") && lines[1].ends_with(" rejected with not-open"),
        "{report}"
    );
    closed().exempt("account/*").run();
    let report = closed().without("account/*").try_run().unwrap_err().to_string();
    assert_eq!(report, "no step has run a command, so nothing was tested");
}

/// The note of a search that passes.
fn note_of<S>(explore: Explore<S>) -> String {
    explore.plan.search().unwrap().describe().unwrap_or_default()
}

#[test]
fn a_pass_names_the_unreached_commands() {
    assert_eq!(note_of(Explore::new(Account).sequences(32)), "");

    let note = note_of(Explore::new(Account).without("open").exempt("account/*").sequences(20));
    let lines: Vec<_> = note.lines().collect();
    assert!(lines.len() == 5 && lines[1].starts_with("  close: ") && lines[1].ends_with(" with not-open"), "{note}");
    assert_eq!(lines[3], "  open: never sent by a client");
}

#[test]
fn mistaken_settings_name_their_cause() {
    let mistakes: [(fn(), &str); 8] = [
        (|| drop(Explore::new(Account).exempt("shut")), "no command shut; they send: close, deposit, open, withdraw"),
        (|| drop(Explore::new(Account).example("deposit", json!({}))), "the example of deposit is refused: the body"),
        (|| drop(Explore::new(Account).claim("roles", "staff")), "a claim needs a user"),
        (|| drop(Explore::new(Account).response("charged", 200, json!({}))), "no kind has the answering command"),
        (|| Explore::new(Account).sequences(0).run(), "at least one sequence"),
        (|| drop(transfers().ids("acount", ["a"])), "no kind acount to explore; the kinds are: account, transfer"),
        (|| transfers().given("account/a", "close", json!({})).run(), "fails: it is rejected with not-open"),
        (|| transfers().invariant("sums", |_| panic!("too much")).run(), r#""sums" cannot be checked: too much"#),
    ];
    for (mistake, cause) in mistakes {
        let text = panic_of(mistake);
        assert!(text.contains(cause), "{text}");
    }
}

#[test]
fn bodies_fit_their_schemas() {
    let tree = json!({ "anyOf": [{ "type": "null" }, { "type": "array", "minItems": 2, "items": { "$ref": "#/$defs/tree" } }] });
    for member in [
        json!({ "type": "integer", "minimum": 1000, "exclusiveMaximum": 1003 }),
        json!({ "type": "integer", "maximum": -5 }),
        json!({ "type": "number", "minimum": 0.25, "maximum": 0.75 }),
        json!({ "type": ["string", "null"], "minLength": 3, "maxLength": 4 }),
        json!({ "type": "array", "prefixItems": [{ "const": 1 }, { "enum": ["x", "y"] }], "minItems": 2, "maxItems": 2 }),
        json!({ "type": "array", "items": { "type": "boolean" }, "uniqueItems": true }),
        json!({ "type": "object", "additionalProperties": { "type": "integer" }, "propertyNames": { "enum": ["x"] } }),
        json!({ "allOf": [{ "properties": { "x": { "const": 1 } }, "required": ["x"] }, { "properties": { "y": {} }, "required": ["y"] }] }),
        json!({ "$ref": "#/$defs/tree" }),
    ] {
        let root = &json!({ "properties": { "m": member }, "required": ["m"], "$defs": { "tree": tree } });
        let (validator, random) = (jsonschema::validator_for(root).unwrap(), &mut Random::new(0, 0));
        let mut values =
            Values { random, root, own: &[], seen: &[], ids: &[], principals: &[], now: start(), extremes: 25 };
        for body in std::iter::repeat_with(|| values.body()).take(100) {
            assert!(validator.is_valid(&body), "{body} for {member}");
        }
    }
}
