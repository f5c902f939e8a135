//! Batches: their form, the order and the deadline of their items, and their limits.

use std::num::NonZeroUsize;

use super::*;
use crate::admission::rate;

const READS: &str = "/v1/batch/reads";
const COMMANDS: &str = "/v1/batch/commands";

fn read(id: impl std::fmt::Display) -> Value {
    json!({ "method": "GET", "path": format!("/v1/entities/counter/{id}") })
}

fn add(id: impl std::fmt::Display) -> Value {
    json!({ "method": "POST", "path": format!("/v1/entities/counter/{id}/add"), "body": { "by": 1 } })
}

fn roomy() -> Api<Scripted> {
    api_with(1000, Box::new(content))
}

async fn send(api: &Api<Scripted>, path: &str, headers: &[(&str, &str)], requests: Vec<Value>) -> Answer {
    ask(api, "POST", path, headers, &json!({ "requests": requests }).to_string()).await
}

fn statuses(answer: &Answer) -> Vec<u64> {
    assert_eq!(answer.status, 200, "{}", answer.json());
    answer.json()["responses"].as_array().unwrap().iter().map(|item| item["status"].as_u64().unwrap()).collect()
}

#[tokio::test(start_paused = true)]
async fn a_malformed_batch_names_its_item_and_applies_nothing() {
    let api = roomy();
    let with = |name: &str, value: Value| {
        let mut request = add("b");
        request[name] = value;
        request
    };
    for wrong in [
        read("b"),
        json!(["POST", ADD]),
        json!({ "path": ADD }),
        with("query", json!("a")),
        with("method", json!("post")),
        with("path", json!(format!("{ADD}?unti%6C=value:eq:1"))),
        with("path", json!(format!("{ALICE}/events"))),
        with("path", json!(COMMANDS)),
        with("path", json!("/v1/entities/counter/a b/add")),
        with("headers", json!({ "Authorization": "Bearer other" })),
        with("headers", json!({ "Berth-Session": "token" })),
        with("headers", json!({ "If-Match": 3 })),
    ] {
        let answer = send(&api, COMMANDS, &[], vec![add("a"), wrong.clone()]).await;
        assert_eq!(
            (answer.status, answer.json()["errors"][0]["pointer"].as_str()),
            (400, Some("/requests/1")),
            "{wrong}"
        );
    }

    assert_eq!(send(&api, READS, &[], vec![add("a")]).await.status, 400);
    assert_eq!(
        send(&api, COMMANDS, &[], (0..150).map(add).collect()).await.json()["errors"][0]["pointer"],
        "/requests/100"
    );
    let large = send(&api, COMMANDS, &[], vec![with("body", json!("x".repeat(800_000))); 3]).await;
    assert!(large.status == 413 && large.json()["detail"].as_str().unwrap().contains("2 MiB"));
    for header in [("idempotency-key", "k"), ("if-match", "*"), ("berth-sequence", "s;n=1"), ("berth-session", "?")] {
        assert_eq!(send(&api, COMMANDS, &[header], vec![add("a")]).await.status, 400, "{header:?}");
    }
    for body in ["", "[[]]", "{}", r#"{"requests":[],"atomic":true}"#] {
        assert_eq!(ask(&api, "POST", COMMANDS, &[], body).await.status, 400, "{body}");
    }
    assert_eq!(api.operations.forward.nodes().asked(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_quota_of_fifty_admits_fifty_items() {
    let mut api = roomy();
    let config = rate::Config { requests: 52, window: Duration::from_secs(60), callers_max: NonZeroUsize::MIN };
    Arc::get_mut(&mut api.operations).unwrap().rates = Some(Rates::new(config));
    // These two have no item that could pay.
    assert_eq!(ask(&api, "POST", READS, &[], "{").await.status, 400);
    assert_eq!(send(&api, READS, &[], Vec::new()).await.status, 200);

    let answer = send(&api, COMMANDS, &[], (0..100).map(add).collect()).await;
    assert_eq!(statuses(&answer), [[200; 50], [429; 50]].concat());
    assert!(answer.header("ratelimit").unwrap().contains(";r=0;"));
    assert_eq!(send(&api, READS, &[], vec![read("a")]).await.status, 429);
    assert_eq!(api.operations.forward.nodes().asked(), 50);
}

#[tokio::test(start_paused = true)]
async fn entities_run_at_once_and_share_one_deadline() {
    let api = roomy();
    let (nodes, clock) = (api.operations.forward.nodes(), &api.operations.seams.clock);
    *nodes.takes.lock() = Duration::from_millis(900);

    let began = clock.now();
    assert_eq!(statuses(&send(&api, COMMANDS, &[], (0..100).map(add).collect()).await), [200; 100]);
    assert!(clock.now().since(began) < Duration::from_secs(1));

    let chain = vec![add("a"); 8];
    assert_eq!(statuses(&send(&api, COMMANDS, &[], chain.clone()).await), [200, 200, 200, 429, 429, 429, 429, 429]);
    assert_eq!(statuses(&send(&api, COMMANDS, &[("prefer", "wait=20")], chain).await), [200; 8]);

    // The second command has only the rest of the time, which is too short for it.
    *nodes.takes.lock() = Duration::from_millis(450);
    let (began, slow_down) = (clock.now(), async {
        api.operations.seams.spawner.sleep(Duration::from_millis(100)).await;
        *nodes.takes.lock() = Duration::from_millis(700);
    });
    let (answer, ()) = tokio::join!(send(&api, COMMANDS, &[("prefer", "wait=1")], vec![add("a"); 3]), slow_down);
    assert_eq!(statuses(&answer), [200, 504, 424]);
    assert_eq!(answer.json()["responses"][2]["body"]["retry"], true);
    assert!(clock.now().since(began) < Duration::from_millis(1050));
}

#[tokio::test(start_paused = true)]
async fn batches_leave_half_of_the_permits_to_others() {
    let api = api_with(16, Box::new(content));
    *api.operations.forward.nodes().takes.lock() = Duration::from_millis(20);
    let of_kind = |kind| vec![json!({"method": "GET", "path": format!("/v1/entities/kind{kind}/a")}); 100];
    let batches = futures_util::future::join_all((0..5).map(|kind| send(&api, READS, &[], of_kind(kind))));
    let single = async {
        api.operations.seams.spawner.sleep(Duration::from_millis(50)).await;
        assert_eq!(api.operations.entrance.admission.taken(), 8);
        ask(&api, "POST", ADD, &[], "").await
    };

    let (batches, single) = tokio::join!(batches, single);
    assert!(batches[..4].iter().all(|answer| statuses(answer) == [200; 100]));
    assert_eq!((batches[4].status, single.status), (429, 200));
}

#[tokio::test(start_paused = true)]
async fn a_refused_batch_is_not_parsed() {
    let api = api_with(400, Box::new(content));
    *api.operations.forward.nodes().takes.lock() = Duration::from_millis(900);
    let broken = json!({ "requests": [add("a"), add("b")] }).to_string() + "}";
    assert_eq!(ask(&api, "POST", COMMANDS, &[], &broken).await.status, 400);

    let flood = futures_util::future::join_all((0..60).map(|_| send(&api, COMMANDS, &[], (0..100).map(add).collect())));
    let late = async {
        api.operations.seams.spawner.sleep(Duration::from_millis(100)).await;
        ask(&api, "POST", COMMANDS, &[], &broken).await
    };
    let (_, refused) = tokio::join!(flood, late);
    assert!(
        refused.status == 429 && refused.json()["detail"].as_str().unwrap().contains("counter"),
        "{}",
        refused.json()
    );
}

#[tokio::test(start_paused = true)]
async fn one_session_token_covers_all_items() {
    let api = roomy();
    let before = Token::single(CLUSTER, ShardId(99), SEEN).encode();
    let answer = send(&api, COMMANDS, &[("berth-session", before.as_str())], (0..20).map(add).collect()).await;

    let token = Token::decode(answer.header("berth-session").unwrap()).unwrap();
    let shards = (0..20).map(|id| EntityKey::new("counter", &id.to_string()).unwrap().shard(64));
    assert!(shards.chain([ShardId(99)]).all(|shard| token.requirement(shard) == Requirement::AtLeast(SEEN)));
    assert!(answer.json()["responses"][0]["headers"].get("berth-session").is_none());
}

#[tokio::test(start_paused = true)]
async fn large_answers_lose_their_bodies_but_refusals_do_not() {
    let state = format!("\"{}\"", "x".repeat(1_000_000));
    let tag = digests::tag(3, &state);
    let api = api_with(
        1000,
        Box::new(move |_, n| match n {
            ..=11 => reply(&Reply::State { version: 3, state: state.as_bytes(), seen: SEEN }),
            _ => reply(&Reply::Refused(Refusal { seen: Some(SEEN), ..refused(Code::NotFound) })),
        }),
    );

    let answer = send(&api, READS, &[], (0..12).map(read).collect()).await.json();
    let responses = answer["responses"].as_array().unwrap();
    let omitted: Vec<_> = responses.iter().filter(|item| item["omitted"] == true).collect();
    assert_eq!((omitted.len(), omitted[0].get("body"), omitted[0]["headers"]["etag"].as_str()), (2, None, Some(&*tag)));
    assert!(responses.iter().any(|item| item["body"]["code"] == "not-found"));
}
