//! What a result says about earlier attempts, and calls that are at most once.

use super::*;

/// Makes one call for each case, and compares its result and its number of requests after the deadline.
async fn check(once: bool, cases: &[(&str, Value, usize)]) {
    check_retrying(None, once, cases).await;
}

async fn check_retrying(retry_on: Option<Vec<u16>>, once: bool, cases: &[(&str, Value, usize)]) {
    let configure = |config: &mut Config| {
        pay(config).timeout.0 = Duration::from_secs(2);
        pay(config).retry_on.clone_from(&retry_on);
    };
    let shop = Shop::start(1, configure).await;
    for (id, (path, expected, requests)) in ids(cases.len()).zip(cases) {
        let before = shop.provider.counts().0;
        shop.call(&id, json!({ "path": path, "seconds": 6, "once": once })).await;
        shop.pass(12).await;
        assert_eq!(json!(shop.state(&id).await.results), json!([expected]), "{path}");
        assert_eq!(shop.provider.counts().0 - before, *requests, "{path}");
    }
}

fn response(status: u16) -> Value {
    json!({ "response": { "status": status, "body": status, "tooLarge": false } })
}

fn repeated(status: u16) -> Value {
    json!({ "response": { "status": status, "body": status, "tooLarge": false, "repeated": true } })
}

fn unknown(status: u16) -> Value {
    json!({ "unknown": { "lastStatus": status, "lastBody": status } })
}

#[tokio::test(start_paused = true)]
async fn a_refusal_never_hides_an_earlier_attempt() {
    let cases = [
        ("/turns/404", response(404), 1),
        ("/turns/hang/404", unknown(404), 2),
        ("/turns/502/403", unknown(403), 2),
        ("/turns/hang/201", repeated(201), 2),
        ("/turns/hang/402", repeated(402), 2),
        ("/turns/422", response(422), 1),
        ("/turns/hang/422", unknown(422), 2),
        ("/turns/hang/422,idempotent-replayed=true", repeated(422), 2),
        ("/turns/hang/400,idempotent-replayed=true", repeated(400), 2),
        ("/turns/429/404", response(404), 2),
    ];
    check(false, &cases).await;
}

#[tokio::test(start_paused = true)]
async fn only_changeable_responses_are_retried() {
    let cases = [
        ("/turns/303", response(303), 1),
        ("/turns/304", json!({ "response": { "status": 304, "body": null, "tooLarge": false } }), 1),
        ("/turns/500,stripe-should-retry=false", unknown(500), 1),
        ("/turns/409,stripe-should-retry=false", response(409), 1),
        ("/turns/400,stripe-should-retry=true/200", repeated(200), 2),
        ("/turns/409,retry-after=4", unknown(409), 2),
        ("/turns/429,retry-after=4", json!("unsent"), 2),
    ];
    check(false, &cases).await;
}

#[tokio::test(start_paused = true)]
async fn at_most_once_repeats_only_refusals() {
    let cases = [
        ("/turns/hang", json!({ "unknown": { "lastStatus": null } }), 1),
        ("/turns/503", unknown(503), 1),
        ("/turns/429/401/202", response(202), 3),
        ("/turns/400,x-amzn-errortype=ThrottlingException:url/200", response(200), 2),
    ];
    check(true, &cases).await;
}

#[tokio::test(start_paused = true)]
async fn a_doubtful_post_without_a_key_is_not_repeated() {
    let shop = Shop::start(1, |config| pay(config).key_header = None).await;
    let cases = [("/turns/504/200", "unknown", 1), ("/turns/hang/200", "unknown", 1), ("/turns/429/401/202", "202", 3)];
    for (id, (path, result, requests)) in ids(cases.len()).zip(cases) {
        let before = shop.provider.counts().0;
        shop.call(&id, json!({ "path": path })).await;
        shop.pass(200).await;
        assert_eq!(shop.results(&id).await, [result], "{path}");
        assert_eq!(shop.provider.counts().0 - before, requests, "{path}");
    }
}

#[tokio::test(start_paused = true)]
async fn retry_on_hides_no_effect() {
    let cases = [("/turns/504", unknown(504), 1), ("/turns/408", unknown(408), 1), ("/turns/409", response(409), 1)];
    check_retrying(Some(vec![429, 503]), false, &cases).await;
}

#[tokio::test(start_paused = true)]
async fn the_last_status_does_not_mislead() {
    let last = |status: Option<u16>| json!({ "unknown": { "lastStatus": status } });
    check(true, &[("/cut", last(Some(201)), 1), ("/turns/401/hang", last(None), 2)]).await;
    check(false, &[("/turns/hang/429,retry-after=9", last(None), 2)]).await;
}

#[tokio::test(start_paused = true)]
async fn a_cut_gzip_body_is_broken_off() {
    check(true, &[("/cut-gzip/200", json!({ "unknown": { "lastStatus": 200 } }), 1)]).await;
    check(true, &[("/cut-gzip/429", json!("unsent"), 2)]).await;
}

#[tokio::test(start_paused = true)]
async fn a_kinds_own_key_header_is_sent() {
    let shop = Shop::start(1, |config| pay(config).key_header = Some("X-Order".to_owned())).await;
    shop.call("refund-1", json!({ "path": "/turns/503/200" })).await;
    shop.pass(5).await;
    assert_eq!(shop.provider.seen().iter().map(|seen| seen.header("x-order")).collect::<Vec<_>>(), ["refund-1"; 2]);
}

#[tokio::test(start_paused = true)]
async fn unsent_calls_stay_unsent_with_new_owners() {
    let mut shop = Shop::start(3, |_| {}).await;
    shop.pass(5).await;
    for (number, id) in ids(12).enumerate() {
        shop.call(&id, json!({ "to": "dead", "seconds": 100, "once": number % 2 == 0 })).await;
    }
    for place in 0..3 {
        shop.cluster.node(place).hand_over().await;
        shop.cluster.stop(place).await;
        shop.cluster.run(place).await.unwrap();
        shop.cluster.ready().await;
    }
    shop.pass(110).await;
    for id in ids(12) {
        assert_eq!(shop.results(&id).await, ["unsent"], "{id}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_failover_repeats_no_call_that_is_at_most_once() {
    let mut shop = Shop::start(3, |config| pay(config).concurrency = 1).await;
    shop.pass(5).await;
    shop.call("a", json!({ "path": "/slow/10", "times": 3, "once": true })).await;
    shop.pass(1).await;
    let owner = shop.cluster.owner_of("order", "a");
    shop.cluster.stop(owner).await;
    shop.pass(60).await;
    let mut results = shop.results("a").await;
    results.sort();
    assert_eq!(results, ["200", "200", "unknown"], "those that waited are sent");
    assert_eq!(shop.provider.counts(), (3, 3));
}

#[tokio::test(start_paused = true)]
async fn a_result_beyond_a_limit_is_parked() {
    let shop = Shop::start(1, |_| {}).await;
    shop.call("a", json!({ "path": "/bytes/400000", "times": 3 })).await;
    shop.pass(20).await;
    assert_eq!(shop.results("a").await, ["200", "200"]);
    assert_eq!(shop.admin("GET", "/v1/agenda").await.json()["parkedCount"], 1);
    shop.run("a", "forget", json!({})).await;
    shop.pass(70).await;
    assert_eq!((shop.results("a").await, shop.provider.counts()), (vec!["200".to_owned()], (3, 3)));
}
