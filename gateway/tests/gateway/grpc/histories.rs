//! The service `Histories`: erasure, and events with their traces.

use berth_gateway::grpc::protobuf::histories_client::HistoriesClient;
use berth_shared::protocol::message::Event;

use super::guarded::{code_of, with, with_role};
use super::*;

const TRACEPARENT: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

async fn histories(seams: &Seams) -> HistoriesClient<Channel> {
    HistoriesClient::with_origin(channel(seams).await, ORIGIN.parse().unwrap())
}

#[tokio::test(start_paused = true)]
async fn erasure_needs_its_own_role_and_reaches_the_owner_as_an_erasure() {
    for (role, expected) in [
        ("erase", GrpcCode::Ok),
        ("erase:counter:ali*", GrpcCode::Ok),
        ("erase:counter:ali", GrpcCode::PermissionDenied),
        ("erase:counter:bob", GrpcCode::PermissionDenied),
        ("write", GrpcCode::PermissionDenied),
    ] {
        let seams = Seams::simulated(1);
        let (node, _gateway) = node_and_gateway(&seams, with_role(role)).await;
        says(&node, |request| {
            let Request::Erase(erase) = request else { panic!("{request:?}") };
            assert_eq!((erase.id, erase.idempotency_key, erase.principal), ("alice", "k1", "key:caller"));
            executed(false)
        });
        let mut client = histories(&seams).await;
        let asked = DeleteRequest { idempotency_key: "k1".to_owned(), ..delete() };
        assert_eq!(code_of(client.erase(asked.clone()).await).0, GrpcCode::Unauthenticated);
        assert_eq!(code_of(client.erase(with(asked, &["reader-key"])).await).0, expected, "{role}");
        assert_eq!(node.asked(), usize::from(expected == GrpcCode::Ok), "{role}");
    }
}

#[tokio::test(start_paused = true)]
async fn only_auditors_see_the_traces_of_events() {
    for (role, expected) in [("audit", ["key:shop", "transfer/17@1.0", TRACEPARENT]), ("read", [""; 3])] {
        let seams = Seams::simulated(1);
        let (node, _gateway) = node_and_gateway(&seams, with_role(role)).await;
        says(&node, |request| {
            let Request::Events { after, .. } = request else { panic!("{request:?}") };
            let event = Event {
                version: after + 1,
                event_type: "added",
                time_micros: 1,
                data: b"{}",
                principal: "key:shop",
                causation: "transfer/17@1.0",
                traceparent: TRACEPARENT,
            };
            Response::Events { events: vec![event], next: None, seen: SEEN }
        });
        let mut events = histories(&seams).await.watch(with(watch(4), &["reader-key"])).await.unwrap().into_inner();
        // The first event comes with the response, and the second from a later poll.
        for version in [5, 6] {
            let event = events.message().await.unwrap().unwrap();
            assert_eq!(
                (event.version, [&*event.principal, &*event.causation, &*event.traceparent]),
                (version, expected)
            );
        }
    }
}
