//! Roles and refusals of the service `Queries`. The tests of the program `berth` compare its answers with those of REST.

use berth_gateway::grpc::protobuf::queries_client::QueriesClient;
use berth_gateway::grpc::protobuf::{FieldCondition, ListRequest, QueryRequest, TotalsRequest};

use super::guarded::{code_of, with, with_role};
use super::*;

async fn queries(seams: &Seams) -> QueriesClient<Channel> {
    QueriesClient::with_origin(channel(seams).await, ORIGIN.parse().unwrap())
}

#[tokio::test(start_paused = true)]
async fn every_query_needs_the_role_read_on_its_kind() {
    let seams = Seams::simulated(1);
    // A call must not need two permits at once.
    let (node, _gateway) = node_and_gateway(&seams, Config { in_flight_max: 1, ..with_role("read:counter") }).await;
    let mut client = queries(&seams).await;
    let list = ListRequest { kind: "cart".to_owned(), ..Default::default() };
    let query = QueryRequest { kind: "cart".to_owned(), ..Default::default() };
    let totals = TotalsRequest { kind: "cart".to_owned(), ..Default::default() };
    for (keys, expected) in [(&[][..], GrpcCode::Unauthenticated), (&["reader-key"], GrpcCode::PermissionDenied)] {
        let codes = [
            code_of(client.list(with(list.clone(), keys)).await).0,
            code_of(client.query(with(query.clone(), keys)).await).0,
            code_of(client.totals(with(totals.clone(), keys)).await).0,
            code_of(client.watch_query(with(query.clone(), keys)).await).0,
            code_of(client.watch_totals(with(totals.clone(), keys)).await).0,
        ];
        assert_eq!(codes, [expected; 5]);
    }
    assert_eq!(node.asked(), 0);
    client.list(with(ListRequest { kind: "counter".to_owned(), ..list }, &["reader-key"])).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn malformed_queries_name_their_field_and_reach_no_node() {
    let seams = Seams::simulated(1);
    let (node, _gateway) = node_and_gateway(&seams, Config::default()).await;
    let mut client = queries(&seams).await;
    let query = || QueryRequest { kind: "counter".to_owned(), ..Default::default() };
    let condition = |operator| vec![FieldCondition { field: "value".to_owned(), operator, value: "1".to_owned() }];
    for (asked, field) in [
        (QueryRequest { conditions: condition(0), ..query() }, "conditions"),
        (QueryRequest { conditions: condition(99), ..query() }, "conditions"),
        (QueryRequest { consistency: 99, ..query() }, "consistency"),
        (QueryRequest { session: "x".to_owned(), ..query() }, "session"),
    ] {
        let status = client.query(asked).await.unwrap_err();
        assert_eq!(status.get_error_details().bad_request().unwrap().field_violations[0].field, field);
    }
    let huge = QueryRequest { cursor: "A".repeat(20_000), ..query() };
    assert_eq!(code_of(client.query(huge).await), (GrpcCode::ResourceExhausted, "too-large".to_owned()));
    assert_eq!(node.asked(), 0);
}
