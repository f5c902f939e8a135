//! The rules that all streams share, in gRPC and REST: they end with their credential, and say when they cannot deliver.

use berth_gateway::grpc::protobuf::FeedRequest;
use berth_gateway::grpc::protobuf::feed_client::FeedClient;
use berth_shared::auth;
use berth_shared::protocol::peer::security::Secret;
use futures_util::future::{join, join_all, join3};

use super::feed::has_feed;
use super::guarded::with;
use super::*;
use crate::auth::{READER, WRITER};

const EVENTS: &str = "/v1/entities/counter/alice/events";
const KEY: (&str, &str) = ("authorization", "Bearer reader-key");
const STREAM: (&str, &str) = ("accept", "text/event-stream");
const WITH_PROBLEMS: (&str, &str) = ("accept", "text/event-stream, application/problem+json");

/// Reads a stream of the history or the feed over gRPC to its end.
async fn grpc_end(seams: &Seams, is_feed: bool) -> Status {
    if is_feed {
        let mut client = FeedClient::with_origin(channel(seams).await, ORIGIN.parse().unwrap());
        end_of(client.read(with(FeedRequest::default(), &["reader-key"])).await.unwrap().into_inner()).await
    } else {
        end_of(entities(seams).await.watch(with(watch(0), &["reader-key"])).await.unwrap().into_inner()).await
    }
}

async fn end_of<T>(mut stream: tonic::Streaming<T>) -> Status {
    loop {
        match stream.message().await {
            Ok(message) => assert!(message.is_some(), "the stream has ended without a status"),
            Err(status) => return status,
        }
    }
}

/// Gives the node a feed, or a history whose long polls wait.
fn serve(seams: &Seams, node: &ScriptedNode, is_feed: bool) {
    if is_feed {
        has_feed(node, 0, None);
    } else {
        node.does(Does::Keep(crate::entities::Entities::new(seams.spawner)));
    }
}

#[tokio::test(start_paused = true)]
#[expect(clippy::disallowed_methods, reason = "the file is the test's own")]
async fn every_stream_ends_when_its_key_is_revoked() {
    for is_feed in [false, true] {
        let (seams, file) = (Seams::simulated(1), tempfile::NamedTempFile::new().unwrap());
        let write = |name: &str, hash: &str| {
            let keys = format!("[[keys]]\nname = '{name}'\nhash = '{hash}'\nroles = ['read']\n");
            std::fs::write(file.path(), keys).unwrap();
        };
        write("former", READER);
        let auth = auth::Config { keys_file: Some(file.path().to_owned()), ..auth::Config::default() };
        let stream_secret = Some(Secret("alike on all gateways".to_owned()));
        let (node, _gateway) = node_and_gateway(&seams, Config { auth, stream_secret, ..Config::default() }).await;
        let made: serde_json::Value =
            serde_json::from_slice(&ask(&seams, "POST", PUBLIC, EVENTS, &[KEY], "").await.body).unwrap();
        serve(&seams, &node, is_feed);
        let by_token = format!("{EVENTS}?access_token={}", made["accessToken"].as_str().unwrap());
        let path = if is_feed { "/v1/feed" } else { EVENTS };
        let poll = format!("{path}?wait=30");
        let mut requests = vec![(poll.as_str(), vec![KEY]), (path, vec![KEY, STREAM])];
        requests.extend((!is_feed).then(|| (by_token.as_str(), vec![STREAM])));

        let rest = join_all(requests.iter().map(|(path, headers)| ask(&seams, "GET", PUBLIC, path, headers, "")));
        let revoking = async {
            seams.spawner.sleep(Duration::from_secs(6)).await;
            write("other", WRITER);
            while ask(&seams, "GET", PUBLIC, "/docs/none", &[KEY], "").await.status != 401 {
                seams.spawner.sleep(Duration::from_millis(100)).await;
            }
            seams.clock.now()
        };
        let (answers, status, revoked_at) = join3(rest, grpc_end(&seams, is_feed), revoking).await;
        assert!(seams.clock.now().since(revoked_at) <= Duration::from_secs(5), "feed: {is_feed}");
        assert!(answers[0].status == 401 && answers[1..].iter().all(|answer| answer.status == 200));
        assert!(status.code() == GrpcCode::Unavailable && status.message().contains("revoked"), "{status}");
        assert_eq!(ask(&seams, "GET", PUBLIC, &by_token, &[], "").await.status, 401);
    }
}

#[tokio::test(start_paused = true)]
async fn a_long_outage_ends_histories_and_feeds_with_its_cause() {
    for is_feed in [false, true] {
        let seams = Seams::simulated(1);
        let (node, _gateway) = node_and_gateway(&seams, Config::default()).await;
        serve(&seams, &node, is_feed);
        let path = if is_feed { "/v1/feed" } else { EVENTS };
        let accepts = [[WITH_PROBLEMS], [STREAM]];
        // These streams last longer than `ask` waits.
        let rest = join_all(accepts.iter().map(|accept| async {
            let mut connection = berth_testkit_base::http::Connection::open(&seams, PUBLIC).await;
            berth_testkit_base::http::finish(connection.begin("GET", path, accept, "").await.unwrap()).await
        }));
        let failing = async {
            seams.spawner.sleep(Duration::from_secs(100)).await;
            drop(node);
        };
        let ending = join(join(rest, grpc_end(&seams, is_feed)), failing);
        let ((answers, status), ()) = seams.spawner.timeout(Duration::from_secs(140), ending).await.unwrap();
        let tells = |text: &str| text.contains("event: problem") && text.contains(r#""code":"unavailable""#);
        assert!(tells(answers[0].text()), "{}", answers[0].text());
        assert_eq!(tells(answers[1].text()), is_feed, "a plain history has only events");
        assert!(answers.iter().all(|answer| answer.text().matches(": ping").count() >= 10), "quiet streams stay");
        assert_eq!((status.code(), reason(&status).as_str()), (GrpcCode::Unavailable, "unavailable"));
    }
}
