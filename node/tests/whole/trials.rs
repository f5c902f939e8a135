//! Trials of deployments cover all stored entities, in as many rounds as that takes.

use berth_shared::part::Part;
use berth_shared::protocol::peer;
use berth_shared::views::deployment_view::{Answer, Ask};
use berth_shared::views::release_view::{Trial, Uses};
use berth_shared::views::trial_view::{Advance, Cursor, Position, Progress};
use serde_json::json;

use crate::failed_migrations::{INDEX, MIGRATIONS, release};
use crate::rollbacks::{Shop, accepting, with};

/// A round in which the search `s` has found one entity, and has reached this id or its end.
fn advance(part: Part, reached: Option<&str>) -> Advance {
    let search = reached.map(|id| ("s".to_owned(), Position { tried: id.to_owned(), counted: None }));
    let uses = [("s".to_owned(), Uses { count: 1, ..Uses::default() })].into();
    Advance { cursor: Cursor { part, searches: Some(search.into_iter().collect()) }, tried: 2, counted: 3, uses }
}

#[tokio::test(start_paused = true)]
async fn the_last_entity_can_refuse_a_migration() {
    let shop = Shop::start(|_| {}).await.with_lines(INDEX).await;
    for line in 0..298 {
        shop.tag(&line.to_string(), json!([])).await;
    }
    shop.tag("last", json!(["bad"])).await;

    let failing = release(&format!("{INDEX}, {}", MIGRATIONS[0]));
    // The progress of another trial, although it is complete, spares no entity.
    let foreign = with(failing.clone(), "trial", json!(Progress::default()));
    for (parameter, body, status, text) in [
        ("", &failing, 422, "fails for 1 of 300"),
        ("?trial=all", &foreign, 422, "fails for 1 of 300"),
        ("?trial=some", &failing, 400, "only the value all"),
        ("?trial=all", &with(failing.clone(), "trial", json!(7)), 400, "the body must be like"),
    ] {
        let answer = shop.admin("PUT", &format!("/v1/deployment{parameter}"), body).await;
        assert!(answer.status == status && answer.text().contains(text), "{parameter}: {}", answer.text());
    }
}

#[tokio::test(start_paused = true)]
async fn migrated_states_must_fit_named_indexes() {
    let shop = Shop::start(|_| {}).await.with_lines(INDEX).await;
    let growing = "stateVersion: 1, migrate: () => ({ tags: [...Array(257).keys()].map(String) })";
    shop.refuses(release(&format!("{INDEX}, {growing}")), "--accept order.line/indexes/tags").await;
}

#[tokio::test(start_paused = true)]
async fn a_failing_due_is_named() {
    let shop = Shop::start(|_| {}).await.with_lines(INDEX).await;
    shop.tag("marked", json!(["bad"])).await;

    let due = "due: ({ tags }) => { if (tags.includes('bad')) throw new Error('no date'); return null; }";
    let failing = release(&format!("{INDEX}, {due}"));
    shop.refuses(failing.clone(), "--accept order.line/failing-due").await;
    let changes = shop.deploy(accepting(failing, "order.line/failing-due")).await;
    assert!(changes.contains("`due` fails for 1 of the tried entities") && changes.contains("no date"), "{changes}");
    shop.deploy(release(&format!("{INDEX}, {due} /* Its failure is not the next release's doing. */"))).await;
}

#[tokio::test(start_paused = true)]
async fn the_console_rolls_back_in_rounds() {
    let shop = Shop::start(|_| {}).await.with_lines("expiresAt: () => 4e12").await;
    shop.deploy(release("expiresAt: () => 4e12 /* The same. */")).await;

    let path = "/console/api/rollback/1?trial=all";
    assert_eq!(shop.admin("POST", path, &json!(7)).await.status, 400);
    for (parameter, number) in [("&dryRun=true", 2), ("", 3)] {
        let answer = shop.admin("POST", &format!("{path}{parameter}"), &json!(Progress::default())).await;
        assert_eq!(answer.json()["deployment"]["number"], number, "{}", answer.text());
    }
}

#[test]
fn rounds_outlast_splits_and_moves() {
    let (whole, names) = (Part::of_hash(1, 1, 0), ["s".to_owned()]);
    let [lower, upper] = whole.halves().unwrap();
    let mut progress = Progress::default();
    progress.continue_with("a".to_owned(), &[whole]);
    progress.add_round([advance(whole, Some("k")), advance(whole, Some("m"))]);

    progress.continue_with("a".to_owned(), &[lower, upper]);
    progress.add_round([advance(lower, None), advance(whole, None)]);
    assert_eq!(progress.cursors(), [advance(upper, Some("k")).cursor]);

    let mut stalled = progress.clone();
    for _ in 0..10 {
        assert_eq!(stalled.results(&names), None);
        stalled.add_round([]);
    }
    assert!(stalled.results(&names).unwrap()["s"].is_partial);

    progress.add_round([advance(upper, None)]);
    assert_eq!(progress.results(&names).unwrap()["s"], Uses { count: 3, ..Uses::default() });
}

/// Samples of the wire.
#[test]
fn rounds_have_these_bytes() {
    let advance = advance(Part::of_hash(1, 1, 0), Some("k"));
    let ask = Ask::Round(Trial { deployment: vec![7], counts: Vec::new() }, vec![advance.cursor.clone()]);
    assert_eq!(peer::encode(&ask).unwrap(), b"\x09\x01\x07\0\x01\x01\x01\0\x01\x01\x01s\x01k\0"[..]);

    let answer = peer::encode(&Answer::Round(vec![advance])).unwrap();
    assert_eq!(answer, b"\x08\x01\x01\x01\0\x01\x01\x01s\x01k\0\x02\x03\x01\x01s\x01\0\0"[..]);
}
