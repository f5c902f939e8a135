//! The program and an OpenTelemetry collector: the standard variables apply, spans describe requests, and a collector that does
//! not answer does no harm.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::common::v1::{KeyValue, any_value::Value};
use opentelemetry_proto::tonic::trace::v1::{Span, status::StatusCode};
use prost::Message;
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio::sync::mpsc;
use tokio_rustls::TlsAcceptor;

use berth_shared::seam::{Seams, network::Stream};
use berth_testkit_base::TIMEOUT;
use berth_testkit_base::http::ask;
use berth_testkit_base::process::Process;

use crate::certificates::{Authority, Files};

/// Path, headers and message of one export to the collector.
type Export = (String, HeaderMap, ExportTraceServiceRequest);

struct Program {
    process: Process,
    public: String,
}

/// Starts a collector that accepts everything, over TLS if it has `files`.
async fn collector(seams: &Seams, files: Option<&Files>) -> (String, mpsc::UnboundedReceiver<Export>) {
    let mut listener = seams.network.listen("127.0.0.1:0").await.unwrap();
    let address = listener.local_address().unwrap();
    let acceptor = files.map(|files| {
        #[expect(deprecated, reason = "ring is the only provider; see deny.toml")]
        let provider = std::sync::Arc::new(rustls::crypto::ring::default_provider());
        let config = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
        let chain = vec![CertificateDer::from_pem_file(files.path("crt")).unwrap()];
        let key = PrivateKeyDer::from_pem_file(files.path("key")).unwrap();
        let mut config = config.with_no_client_auth().with_single_cert(chain, key).unwrap();
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        TlsAcceptor::from(std::sync::Arc::new(config))
    });
    let (sender, received) = mpsc::unbounded_channel();
    let spawner = seams.spawner;
    spawner.spawn(async move {
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            let stream: Stream = match &acceptor {
                Some(acceptor) => Box::new(acceptor.accept(stream).await.unwrap()),
                None => stream,
            };
            let sender = sender.clone();
            let service = service_fn(move |request| take(request, sender.clone()));
            spawner.spawn(async move {
                let builder = hyper_util::server::conn::auto::Builder::new(TokioExecutor::new());
                let _ = builder.serve_connection(TokioIo::new(stream), service).await;
            });
        }
    });
    (address, received)
}

async fn take(
    request: Request<Incoming>,
    sender: mpsc::UnboundedSender<Export>,
) -> Result<Response<Full<Bytes>>, hyper::Error> {
    let (head, body) = request.into_parts();
    let mut body = body.collect().await?.to_bytes();
    let is_grpc = head.headers["content-type"] == "application/grpc";
    if is_grpc {
        // A flag and a length precede the message.
        body = body.slice(5..);
    }
    let _ = sender.send((head.uri.path().to_owned(), head.headers, ExportTraceServiceRequest::decode(body).unwrap()));
    let answer = Response::builder().header("content-type", "application/grpc").header("grpc-status", "0");
    Ok(if is_grpc { answer.body(Full::default()).unwrap() } else { Response::default() })
}

impl Program {
    async fn start(variables: &[(&str, &str)]) -> Self {
        let mut command = crate::process::program();
        let mut process = Process::start(command.env("BERTH_NODES", "127.0.0.1:1").envs(variables.iter().copied()));
        let public = process.logged("gateway ready for requests").await["public"].as_str().unwrap().to_owned();
        Self { process, public }
    }

    /// Sends a request, and returns the status of the response.
    async fn get(&self, seams: &Seams, path: &str) -> u16 {
        ask(seams, "GET", &self.public, path, &[("prefer", "wait=1")], "").await.status
    }

    /// Terminates the program. Returns its exit code, how long that took, and everything that it has logged.
    async fn end(mut self, seams: &Seams) -> (Option<i32>, Duration, Vec<String>) {
        let start = seams.clock.now();
        self.process.signal("TERM");
        let code = self.process.ended().await.code();
        (code, seams.clock.now().since(start), self.process.errors().lines().map(str::to_owned).collect())
    }
}

fn attributes(attributes: &[KeyValue]) -> BTreeMap<&str, String> {
    let text = |value: &Value| match value {
        Value::StringValue(text) => text.clone(),
        Value::IntValue(number) => number.to_string(),
        other => format!("{other:?}"),
    };
    let value = |attribute: &KeyValue| attribute.value.as_ref()?.value.as_ref().map(text);
    attributes.iter().filter_map(|attribute| Some((attribute.key.as_str(), value(attribute)?))).collect()
}

fn spans(export: &ExportTraceServiceRequest) -> Vec<&Span> {
    export.resource_spans.iter().flat_map(|spans| &spans.scope_spans).flat_map(|spans| &spans.spans).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn spans_go_where_the_variables_of_opentelemetry_say_and_tell_of_requests() {
    let seams = Seams::system();
    let (address, mut received) = collector(&seams, None).await;
    let endpoint = format!("http://{address}/otlp/");
    let program = Program::start(&[
        ("OTEL_EXPORTER_OTLP_ENDPOINT", &endpoint),
        ("OTEL_EXPORTER_OTLP_PROTOCOL", "http/protobuf"),
        ("OTEL_EXPORTER_OTLP_HEADERS", "x-tenant=shop\n"),
        ("OTEL_SERVICE_NAME", "carts"),
        ("OTEL_RESOURCE_ATTRIBUTES", "deployment.environment.name=test"),
    ])
    .await;
    assert_eq!(program.get(&seams, "/v1/entities/cart/a?consistency=stale").await, 503);
    assert_eq!(program.get(&seams, "/nowhere").await, 404);
    assert_eq!(program.end(&seams).await.0, Some(0));

    let (path, headers, export) = received.recv().await.unwrap();
    assert_eq!((path.as_str(), headers["x-tenant"].as_bytes()), ("/otlp/v1/traces", &b"shop"[..]));
    let resource = attributes(&export.resource_spans[0].resource.as_ref().unwrap().attributes);
    assert_eq!(
        (resource["service.name"].as_str(), resource["deployment.environment.name"].as_str()),
        ("carts", "test")
    );
    assert_ne!(resource["service.instance.id"], "127.0.0.1:0", "pods differ, and where they listen does not");

    let spans = spans(&export);
    let [failed, unknown] = spans[..] else { panic!("{spans:?}") };
    let said = attributes(&failed.attributes);
    for (name, value) in [
        ("http.request.method", "GET"),
        ("http.response.status_code", "503"),
        ("http.route", "/v1/entities/{kind}/{id}"),
        ("url.path", "/v1/entities/cart/a"),
        ("url.query", "consistency=stale"),
        ("url.scheme", "http"),
        ("error.type", "503"),
    ] {
        assert_eq!(said.get(name).map(String::as_str), Some(value), "{name}");
    }
    assert_eq!(failed.status.as_ref().unwrap().code, StatusCode::Error as i32);
    let said = attributes(&unknown.attributes);
    assert_eq!((said["http.response.status_code"].as_str(), said.get("error.type")), ("404", None));
    assert!(
        unknown.status.as_ref().is_none_or(|status| status.code == StatusCode::Unset as i32),
        "it is the caller's mistake"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_collector_is_reached_over_tls_by_both_protocols() {
    let (seams, authority) = (Seams::system(), Authority::new());
    let files = authority.files("localhost");
    let certificate = files.path("ca").to_str().unwrap().to_owned();
    for (protocol, path) in
        [("grpc", "/opentelemetry.proto.collector.trace.v1.TraceService/Export"), ("http/protobuf", "/v1/traces")]
    {
        let (address, mut received) = collector(&seams, Some(&files)).await;
        let endpoint = address.replace("127.0.0.1", "https://localhost");
        let program = Program::start(&[
            ("OTEL_EXPORTER_OTLP_ENDPOINT", &endpoint),
            ("OTEL_EXPORTER_OTLP_TRACES_PROTOCOL", protocol),
            ("OTEL_EXPORTER_OTLP_CERTIFICATE", &certificate),
            ("OTEL_EXPORTER_OTLP_HEADERS", "x-tenant=shop"),
        ])
        .await;
        program.get(&seams, "/nowhere").await;
        let (code, _, said) = program.end(&seams).await;
        assert_eq!(code, Some(0));
        let export =
            seams.spawner.timeout(TIMEOUT, received.recv()).await.unwrap().unwrap_or_else(|| panic!("{said:?}"));
        assert_eq!((export.0.as_str(), export.1["x-tenant"].as_bytes()), (path, &b"shop"[..]));
        assert_eq!(spans(&export.2).len(), 1);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_collector_that_does_not_answer_is_one_warning_and_delays_no_end() {
    let seams = Seams::system();
    // One collector refuses connections, and the other accepts them and never answers.
    let mut listener = seams.network.listen("127.0.0.1:0").await.unwrap();
    let mute = format!("http://{}", listener.local_address().unwrap());
    let held = seams.spawner.spawn(async move {
        let mut held = Vec::new();
        loop {
            held.push(listener.accept().await.unwrap());
        }
    });
    for (name, endpoint) in [
        ("BERTH_TELEMETRY__OTLP_ENDPOINT", "http://127.0.0.1:1"),
        ("BERTH_TELEMETRY__OTLP_ENDPOINT", &mute),
        ("OTEL_EXPORTER_OTLP_ENDPOINT", &mute),
    ] {
        let program = Program::start(&[(name, endpoint)]).await;
        program.get(&seams, "/nowhere").await;
        let (code, time, said) = program.end(&seams).await;
        assert_eq!(code, Some(0), "{said:?}");
        assert!(time < Duration::from_secs(2), "{time:?}");
        let warnings = said.iter().filter(|line| line.contains("spans cannot be handed to the collector"));
        assert_eq!(warnings.count(), 1, "{said:?}");
    }
    held.abort();
    // With the SDK disabled, there is no warning.
    let program = Program::start(&[("OTEL_EXPORTER_OTLP_ENDPOINT", &mute), ("OTEL_SDK_DISABLED", "true")]).await;
    program.get(&seams, "/nowhere").await;
    let (_, _, said) = program.end(&seams).await;
    assert!(!said.iter().any(|line| line.contains("collector")), "{said:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_variable_that_is_not_understood_is_a_line_and_no_refusal() {
    let seams = Seams::system();
    for (name, value) in [
        ("OTEL_EXPORTER_OTLP_ENDPOINT", "collector"),
        ("OTEL_EXPORTER_OTLP_PROTOCOL", "http/json"),
        ("OTEL_TRACES_SAMPLER", "sometimes"),
    ] {
        let program = Program::start(&[("OTEL_EXPORTER_OTLP_ENDPOINT", "http://127.0.0.1:1"), (name, value)]).await;
        assert_eq!(program.get(&seams, "/nowhere").await, 404);
        let (code, _, said) = program.end(&seams).await;
        assert_eq!(code, Some(0));
        assert_eq!(said.iter().filter(|line| line.contains("WARN") && line.contains(name)).count(), 1, "{said:?}");
    }
}
