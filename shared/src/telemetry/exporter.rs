//! Exports spans and log lines to an OTLP collector over gRPC or HTTP, through our own network and TLS seams. The SDK produces
//! batches on a thread, and a task sends them, because connections need the runtime. An unreachable collector is logged once.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use async_trait::async_trait;
use bytes::Bytes;
use http::{Request, Response, Uri};
use opentelemetry::InstrumentationScope;
use opentelemetry_http::{HttpClient, HttpError};
use opentelemetry_otlp::{RetryPolicy, WithExportConfig, WithHttpConfig, WithTonicConfig};
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceResponse;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::{OTelSdkError, OTelSdkResult};
use opentelemetry_sdk::logs::{LogBatch, LogExporter, SdkLogRecord};
use opentelemetry_sdk::trace::{SpanData, SpanExporter};
use prost::Message;
use tokio::sync::{mpsc, oneshot};
use tonic::transport::{Channel, Endpoint};

use super::Loss;
use super::variables::{Collector, Protocol};
use crate::net::outgoing::{Client, Connector, Proxies, Server};
use crate::net::tls::Trust;
use crate::process::cause::in_one_line;
use crate::seam::Seams;

/// Maximum size of a collector's response.
const ANSWER_BYTES_MAX: usize = 1 << 20;

/// Sends batches to the task of their signal. At most one is queued, because the SDK waits for each.
#[derive(Debug)]
pub(super) struct Exporter<T>(mpsc::Sender<(Vec<T>, oneshot::Sender<OTelSdkResult>)>);

/// A log line, and the part of the program that wrote it.
pub(super) type LogLine = (SdkLogRecord, InstrumentationScope);

/// Remembers whether a failure of the collector was logged, so that each outage is logged once.
#[derive(Debug)]
pub(super) struct Silence {
    server: String,
    signal: &'static str,
    is_told: AtomicBool,
}

/// How a collector is reached.
#[derive(Debug)]
pub(super) struct Route {
    pub(super) trust: Trust,
    pub(super) proxies: Proxies,
}

/// Connection to a collector, by its protocol.
enum Line {
    Grpc(Channel),
    Http(Box<Client>),
}

/// Sends batches over HTTP, and counts the items that the collector rejects from a batch that it accepts.
#[derive(Debug)]
struct HttpLine(Client, Loss);

/// Builds the library's exporter of a signal. Its builders have no trait in common.
macro_rules! exporter {
    ($exporter:ident, $line:expr, $collector:expr, $resource:expr, $loss:expr) => {{
        let builder = opentelemetry_otlp::$exporter::builder();
        // Only the time limit ends the retries. The library's three are used up before a collector has restarted.
        let retries = RetryPolicy::recommended().with_max_retries(usize::MAX);
        let built = match $line {
            Line::Grpc(channel) => builder
                .with_tonic()
                .with_channel(channel)
                .with_retry_policy(retries)
                .with_timeout($collector.timeout)
                .build(),
            Line::Http(client) => builder
                .with_http()
                .with_http_client(HttpLine(*client, $loss))
                .with_retry_policy(retries)
                .with_endpoint(&$collector.url)
                .with_protocol(opentelemetry_otlp::Protocol::HttpBinary)
                .with_timeout($collector.timeout)
                .build(),
        };
        let mut exporter = built.map_err(|error| in_one_line(&error))?;
        exporter.set_resource($resource);
        exporter
    }};
}

impl Exporter<SpanData> {
    /// Starts the task that exports spans; must be called within a runtime. An error tells why the address cannot be used.
    pub(super) fn spans(
        collector: &Collector,
        route: Route,
        resource: &Resource,
        seams: &Seams,
    ) -> Result<(Self, Arc<Silence>), String> {
        let (line, silence) = connect(collector, route, "spans", seams)?;
        let exporter = Arc::new(exporter!(SpanExporter, line, collector, resource, Loss::Spans));
        let export = move |spans| {
            let exporter = exporter.clone();
            async move { exporter.export(spans).await }
        };
        Ok((Self::start(collector, export, silence.clone(), seams), silence))
    }
}

impl Exporter<LogLine> {
    /// The same for log lines.
    pub(super) fn lines(
        collector: &Collector,
        route: Route,
        resource: &Resource,
        seams: &Seams,
    ) -> Result<(Self, Arc<Silence>), String> {
        let (line, silence) = connect(collector, route, "log lines", seams)?;
        let exporter = Arc::new(exporter!(LogExporter, line, collector, resource, Loss::Lines));
        let export = move |lines: Vec<LogLine>| {
            let exporter = exporter.clone();
            async move {
                let lines: Vec<_> = lines.iter().map(|(record, scope)| (record, scope)).collect();
                exporter.export(LogBatch::new(&lines)).await
            }
        };
        Ok((Self::start(collector, export, silence.clone(), seams), silence))
    }
}

impl<T: Send + 'static> Exporter<T> {
    fn start<F>(
        collector: &Collector,
        export: impl Fn(Vec<T>) -> F + Send + 'static,
        silence: Arc<Silence>,
        seams: &Seams,
    ) -> Self
    where
        F: Future<Output = OTelSdkResult> + Send,
    {
        let (sender, mut batches) = mpsc::channel::<(Vec<T>, oneshot::Sender<OTelSdkResult>)>(1);
        let (spawner, timeout) = (seams.spawner, collector.timeout);
        seams.spawner.spawn(async move {
            while let Some((batch, done)) = batches.recv().await {
                let sent = spawner.timeout(timeout, export(batch)).await;
                let sent = sent.unwrap_or(Err(OTelSdkError::Timeout(timeout)));
                silence.note(&sent);
                // Fails only if the SDK no longer waits, because it is shutting down.
                let _ = done.send(sent);
            }
        });
        Self(sender)
    }

    pub(super) async fn send(&self, batch: Vec<T>) -> OTelSdkResult {
        let (done, sent) = oneshot::channel();
        let ended = || Err(OTelSdkError::AlreadyShutdown);
        match self.0.send((batch, done)).await {
            Ok(()) => sent.await.unwrap_or_else(|_| ended()),
            Err(_) => ended(),
        }
    }
}

/// Prepares the connection for `signal`. It is made with the first export.
fn connect(
    collector: &Collector,
    Route { trust, proxies }: Route,
    signal: &'static str,
    seams: &Seams,
) -> Result<(Line, Arc<Silence>), String> {
    let uri: Uri = collector.url.parse().map_err(|error| format!("it is no address: {error}"))?;
    let server = Server::of(&uri).ok_or("it must be http:// or https:// and a host, without a user")?;
    let silence = Silence { server: server.authority(), signal, is_told: AtomicBool::new(false) };
    let line = match collector.protocol {
        Protocol::Grpc => {
            Line::Grpc(Endpoint::from(uri).connect_with_connector_lazy(Connector::http2(trust, proxies, seams)))
        }
        Protocol::Http => Line::Http(Box::new(Client::new(trust, proxies, seams))),
    };
    Ok((line, Arc::new(silence)))
}

impl Silence {
    pub(super) fn note(&self, sent: &OTelSdkResult) {
        match sent {
            Ok(()) => {
                if self.is_told.swap(false, Ordering::Relaxed) {
                    tracing::info!("the collector at {} accepts {} again", self.server, self.signal);
                }
            }
            Err(error) => {
                if !self.is_told.swap(true, Ordering::Relaxed) {
                    tracing::warn!(
                        "{} cannot be handed to the collector at {}, and are lost until they can: {}",
                        self.signal,
                        self.server,
                        in_one_line(error)
                    );
                }
            }
        }
    }
}

#[async_trait]
impl HttpClient for HttpLine {
    async fn send_bytes(&self, request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        let response = self.0.send(request, ANSWER_BYTES_MAX).await?;
        // The responses for all signals have the same layout.
        let answer = ExportTraceServiceResponse::decode(&response.body()[..]).unwrap_or_default();
        if let Some(partial) = answer.partial_success.filter(|_| response.status().is_success()) {
            self.1.count(u64::try_from(partial.rejected_spans).unwrap_or(0));
        }
        Ok(response)
    }
}
