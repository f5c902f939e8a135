//! Reports as they were printed and pasted. Each test checks that its lines are still those of the report, and that they fail.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use serde_json::json;

use super::planted::{Bug, seat};
use super::transfers;
use crate::kinds::Account;
use crate::testing::Explore;
use crate::{CallResult, Outcome};

macro_rules! check_pasted {
    ($explore:expr, $($lines:tt)*) => {{
        let squeezed = |text: &str| text.split_whitespace().collect::<String>();
        let report = $explore.try_run().unwrap_err().to_string();
        // Another seed finds other steps.
        if std::env::var_os("BERTH_SEED").is_some() {
            return;
        }
        assert!(squeezed(&report).contains(&squeezed(stringify!($($lines)*))), "{report}");
        let panic = catch_unwind(AssertUnwindSafe(|| { $explore $($lines)* })).unwrap_err();
        let cause = report.lines().next().unwrap().trim_start_matches("seat/test: ");
        assert!(panic.downcast_ref::<String>().unwrap().contains(cause), "{report}");
    }};
}

#[test]
fn the_manual_shows_a_real_report() {
    let explore = Explore::new(Account).invariant("at most 100 cents", |account| account.balance_cents <= 100);
    let report = explore.try_run().unwrap_err().to_string();
    let page = include_str!("../../../../../../shared/manual/build/random-tests.md");
    assert!(page.contains(&report) || std::env::var_os("BERTH_SEED").is_some(), "{report}");
}

#[test]
fn a_pasted_scenario_fails_alike() {
    check_pasted!(seat(Bug::LateResult),
        .scenario()
        .when("hold", json!({ "guest": "a" }))
        .when("pay", json!({ "code": "ef1a3eb66ed076c969357c6cb6f82493" }))
        .when_time_passes(Duration::from_secs(60))
        .when_call_ends("charged", CallResult::response(200, json!({})))
        .then_accepted();
    );
}

#[test]
fn pasted_answers_fail_alike() {
    check_pasted!(seat(Bug::RefusedTicket),
        .scenario()
        .when("hold", json!({ "guest": "a" }))
        .when("pay", json!({ "code": "ef1a3eb66ed076c969357c6cb6f82493" }))
        .when_call_ends("charged", CallResult::response(200, json!({})))
        .when_answered("printed", Outcome::Rejected("failed".into()))
        .then_accepted();
    );
}

#[test]
#[expect(clippy::unreadable_literal, reason = "it is pasted")]
fn pasted_limits_fail_alike() {
    check_pasted!(seat(Bug::Overflow),
        .scenario()
        .when("tip", json!({ "cents": 1 }))
        .when("tip", json!({ "cents": 18446744073709551615_u64 }))
        .then_accepted();
    );
}

#[test]
fn a_pasted_world_fails_alike() {
    check_pasted!(transfers().invariant("money is never under way", |all| super::money(all) == super::paid_in(all)),
        .world()
        .when("account/a", "open", json!({}))
        .when("account/a", "deposit", json!({ "amountCents": 1 }))
        .when("transfer/a", "start", json!({ "amountCents": 1, "from": "a", "to": "b" }))
        .when_all_messages_arrive()
        .then_accepted();
    );
}
