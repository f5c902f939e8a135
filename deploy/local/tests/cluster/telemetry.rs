//! Export of spans to the collector that the environment variables of OpenTelemetry name.

use berth_shared::seam::Seams;
use berth_shared::seam::network::Listener;
use berth_testkit::TIMEOUT;
use tokio::io::AsyncReadExt;

use crate::JSON;
use crate::program::{Local, berth};

/// Receives spans over HTTP until it has seen all of `wanted`. It never responds, which the program must tolerate.
async fn collected(mut listener: Box<dyn Listener>, wanted: &[&str]) {
    let mut received = Vec::new();
    loop {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut piece = vec![0; 64 * 1024];
        while let Ok(length @ 1..) = stream.read(&mut piece).await {
            received.extend_from_slice(&piece[..length]);
            if wanted.iter().all(|text| received.windows(text.len()).any(|part| part == text.as_bytes())) {
                return;
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn spans_go_where_the_variables_of_opentelemetry_say() {
    let seams = Seams::system();
    let collector = seams.network.listen("127.0.0.1:0").await.unwrap();
    let endpoint = format!("http://{}", collector.local_address().unwrap());
    let variables = [("OTEL_EXPORTER_OTLP_ENDPOINT", endpoint.as_str()), ("OTEL_SERVICE_NAME", "tried-out")];
    // Three nodes, because only replication makes the span `append`.
    let local = Local::greeted(berth(&["--ephemeral", "--shards", "1"], &variables)).await;
    let path = "/v1/entities/counter/a/add";
    let answer = local.gateway().await.send("POST", path, &[JSON], "{}").await;
    assert_eq!(answer.status, 200);
    // Spans of the gateway and of the node.
    let wanted =
        ["POST /v1/traces", "tried-out", "POST /v1/entities/{kind}/{id}/{command}", "counter/add", "batch", "append"];
    seams.spawner.timeout(TIMEOUT, collected(collector, &wanted)).await.expect("no spans");
    let mut process = local.process;
    process.signal("INT");
    assert_eq!(process.ended().await.code(), Some(0), "{}", process.errors());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sampled_trace_follows_messages_into_histories() {
    const TRACE: &str = "00-0af7651916cd43dd8448eb211c80319c";
    let collector = Seams::system().network.listen("127.0.0.1:0").await.unwrap();
    let endpoint = format!("http://{}", collector.local_address().unwrap());
    let variables = [("OTEL_EXPORTER_OTLP_ENDPOINT", endpoint.as_str())];
    let local = Local::greeted(berth(&["--ephemeral", "--nodes", "1", "--shards", "2"], &variables)).await;
    let mut rest = local.gateway().await;
    for (flags, expected) in [("01", Some(TRACE)), ("00", None)] {
        let (path, parent) = (format!("/v1/entities/transfer/{flags}"), format!("{TRACE}-b7ad6b7169203331-{flags}"));
        let body = r#"{"from":"a","to":"b","amountCents":1}"#;
        assert_eq!(rest.post(&format!("{path}/start"), &[JSON, ("traceparent", &parent)], body).await.status, 200);
        // The account's answer causes the second event.
        let page = rest.get(&format!("{path}/events?after=1&wait=30")).await.json();
        assert_eq!(page["events"][0]["type"], "refused");
        assert_eq!(page["events"][0]["traceparent"].as_str().map(|text| &text[..TRACE.len()]), expected);
    }
    drop(collector);
    let mut process = local.process;
    process.signal("INT");
    assert_eq!(process.ended().await.code(), Some(0), "{}", process.errors());
}
