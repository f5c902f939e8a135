//! Sets up `tracing`: logs as text or JSON, and spans and audit lines to an OTLP collector if one is configured. Without a
//! collector no spans are created, but trace context is still passed from client to owner.

use std::collections::BTreeSet;
use std::io::IsTerminal;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use opentelemetry::Context;
use opentelemetry::trace::{
    SpanContext, SpanId, TraceContextExt, TraceFlags, TraceId, TraceState, TracerProvider as _,
};
use opentelemetry_appender_tracing::layer::OpenTelemetryTracingBridge;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::logs::SdkLoggerProvider;
use opentelemetry_sdk::trace::SdkTracerProvider;
use serde::{Deserialize, Serialize};
use tracing::subscriber::NoSubscriber;
use tracing::{Dispatch, Span, Subscriber};
use tracing_opentelemetry::OpenTelemetrySpanExt;
use tracing_subscriber::filter::{FilterExt, LevelFilter, Targets};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Layer, fmt};

use super::entity_names::NameEntities;
use super::exporter::{Exporter, Route, Silence};
use super::filter::Filter;
use super::flood::FloodLimit;
use super::variables::{Collector, Export, OWN_ENDPOINT, Signal, Variables};
use super::{AUDIT, Error, TraceContext, Traceparent};
use crate::net::outgoing::Proxies;
use crate::net::tls::Trust;
use crate::process::cause::in_one_line;
use crate::process::config::{self, Environment, Validate};
use crate::seam::{Random, Seams, Spawner};

/// The table `telemetry` of a program's configuration.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Log filter: a level, or levels by module, such as `info,berth_node::journal=debug`. The default drops openraft's
    /// warnings, which accompany every vote, and the errors of its heartbeats, which accompany every stop.
    pub filter: String,
    pub format: LogFormat,
    /// gRPC address of an OTLP collector for traces and audit lines, such as `http://127.0.0.1:4317`. Without it, OpenTelemetry's
    /// own variables apply; without those, nothing is exported.
    pub otlp_endpoint: Option<String>,
    /// Share of the traces started here that are exported, 0 to 1. A caller's own decision in `traceparent` is kept. Without
    /// it, OpenTelemetry's own variables apply; without those, all are exported.
    pub sample_ratio: Option<f64>,
}

/// Format of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// For people, in colours on a terminal.
    Pretty,
    /// One JSON object per line.
    Json,
}

impl Default for Config {
    fn default() -> Self {
        let filter = "info,openraft=error,openraft::core::heartbeat=off".to_owned();
        Self { filter, format: LogFormat::Pretty, otlp_endpoint: None, sample_ratio: None }
    }
}

impl Config {
    /// For a program that sets up its log itself: warns if these settings or OpenTelemetry's variables ask for anything.
    pub fn warn_if_unused(&self) {
        let variables = Variables(&|name| std::env::var(name).ok());
        if variables.export(self).is_some() {
            tracing::warn!("Berth exports no traces and no audit lines, because this program sets up its own log");
        } else if *self != Self::default() {
            tracing::warn!("Berth's settings for the log have no effect, because this program sets up its own");
        }
    }
}

impl Validate for Config {
    fn validate(&self) -> Result<(), config::Error> {
        let is_filter = Filter::parse(&self.filter).is_ok();
        let filters = "log filters such as \"info\" or \"info,berth_node=debug\"";
        config::allow(is_filter, "filter", format!("{:?}", self.filter), filters)?;
        if let Some(endpoint) = &self.otlp_endpoint {
            let addresses = "addresses such as \"http://127.0.0.1:4317\"";
            let is_address = endpoint.starts_with("http://") || endpoint.starts_with("https://");
            config::allow(is_address, "otlp_endpoint", format!("{endpoint:?}"), addresses)?;
        }
        self.sample_ratio.map_or(Ok(()), |ratio| config::within("sample_ratio", ratio, 0.0..=1.0))
    }
}

/// Selects what is exported.
#[derive(Debug, Default)]
struct Exporting {
    spans: Option<(SdkTracerProvider, Arc<Silence>)>,
    audit: Option<(SdkLoggerProvider, Arc<Silence>)>,
}

/// Exports spans and audit lines in the background. Hold it until the process ends, then call [`Telemetry::shutdown`].
#[derive(Debug)]
pub struct Telemetry {
    exporting: Exporting,
}

/// Makes the spans of requests, if spans are exported. Every part that serves requests has a copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tracing {
    exports: bool,
}

/// Role of a span in a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Answers the request.
    Server,
    /// Sends a request to another process.
    Client,
    /// Does a part of the work.
    Internal,
}

/// The span of one request, and the trace context to pass on with it.
#[derive(Clone, Debug)]
pub struct RequestSpan {
    /// Disabled if nothing is exported. Enter it around the work, or instrument the work's future with it.
    pub span: Span,
    pub traceparent: Traceparent,
}

/// Time limit for the last export, so that a silent collector delays the end of a process by less than a second.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(800);

/// Sets up logs for this process, and the export of spans and audit lines if the configuration or OpenTelemetry's own variables
/// name a collector. `service_name` and `instance` identify them, unless the variables do. A program that has a subscriber already
/// keeps it, and nothing is exported.
pub fn init<'a>(
    config: &'a Config,
    service_name: &'a str,
    instance: &'a str,
    seams: &'a Seams,
) -> LocalBoxFuture<'a, Result<Telemetry, Error>> {
    Box::pin(set_up(config, service_name, instance, seams))
}

async fn set_up(config: &Config, service_name: &str, instance: &str, seams: &Seams) -> Result<Telemetry, Error> {
    if !tracing::dispatcher::get_default(Dispatch::is::<NoSubscriber>) {
        config.warn_if_unused();
        return Ok(Telemetry { exporting: Exporting::default() });
    }

    let variables = Variables(&|name| std::env::var(name).ok());
    let (exporting, ignored) = exporting(&variables, config, service_name, instance, seams).await?;
    let flood_limit = FloodLimit::default();
    let (subscriber, telemetry) = build(config, exporting, flood_limit.clone())?;
    // This fails if the program has a logger for the crate `log`. The subscriber is installed by then, and both are kept.
    drop(subscriber.try_init());
    seams.spawner.spawn(flood_limit.run(seams.spawner));
    let of_filter = Filter::parse(&config.filter).ok().and_then(|filter| filter.warning);
    ignored.iter().chain(&of_filter).for_each(|warning| tracing::warn!("{warning}"));
    Ok(telemetry)
}

/// Instance name of a process that listens at `listen`: host name and port, because all pods of a deployment listen at the same address.
pub fn instance_at(listen: &str) -> String {
    let system = rustix::system::uname();
    let port = listen.rsplit_once(':').map_or(listen, |(_, port)| port);
    format!("{}:{port}", system.nodename().to_string_lossy())
}

fn build(
    config: &Config,
    exporting: Exporting,
    flood_limit: FloodLimit,
) -> Result<(impl Subscriber + Send + Sync + use<>, Telemetry), Error> {
    let Filter { filter, .. } =
        Filter::parse(&config.filter).map_err(|detail| Error::Filter { filter: config.filter.clone(), detail })?;
    let spans = exporting.spans.as_ref().map(|(provider, _)| {
        // Only our own spans: those of the exporter's connection would cause more spans with every export.
        let ours = Targets::new().with_target("berth", LevelFilter::INFO);
        let layer = tracing_opentelemetry::layer().with_tracer(provider.tracer("berth")).with_location(false);
        layer.with_threads(false).with_tracked_inactivity(false).with_filter(ours)
    });
    // Whatever the filter of the other log says.
    let audit = exporting.audit.as_ref().map(|(provider, _)| {
        OpenTelemetryTracingBridge::new(provider).with_filter(Targets::new().with_target(AUDIT, LevelFilter::INFO))
    });
    let log = log_layer(config.format).with_filter(filter.and(flood_limit));
    let subscriber = tracing_subscriber::registry().with(log).with(spans).with(audit);
    Ok((subscriber, Telemetry { exporting }))
}

fn log_layer<S>(format: LogFormat) -> Box<dyn Layer<S> + Send + Sync>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
{
    // Logs go to standard error, so that standard output stays for what a program says to its user.
    match format {
        LogFormat::Pretty => {
            let colours = std::io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|v| v.is_empty());
            fmt::layer().with_writer(std::io::stderr).with_ansi(colours).map_event_format(NameEntities).boxed()
        }
        LogFormat::Json => {
            fmt::layer().json().flatten_event(true).with_writer(std::io::stderr).map_event_format(NameEntities).boxed()
        }
    }
}

/// Starts the exports, and lists the settings that are ignored. An unusable address is an error only if it is our own setting.
async fn exporting(
    variables: &Variables<'_>,
    config: &Config,
    service_name: &str,
    instance: &str,
    seams: &Seams,
) -> Result<(Exporting, Vec<String>), Error> {
    let resource = variables.resource(service_name, instance);
    let (mut exporting, mut ignored) = (Exporting::default(), Vec::new());
    if let Some(Export { collector, sampler, ignored: settings }) = variables.export(config) {
        ignored.extend(settings);
        let exporter = route(&collector, &mut ignored, seams).await;
        let exporter = exporter.and_then(|route| Exporter::spans(&collector, route, &resource, seams));
        exporting.spans = usable(exporter, &collector, &mut ignored)?.map(|(exporter, silence)| {
            // The SDK queues at most 2,048 spans and drops beyond, on a thread of its own.
            let provider = SdkTracerProvider::builder().with_batch_exporter(exporter).with_resource(resource.clone());
            (provider.with_sampler(sampler).build(), silence)
        });
    }
    if let Some(collector) = variables.collector(Signal::Logs, config, &mut ignored) {
        let exporter = route(&collector, &mut ignored, seams).await;
        let exporter = exporter.and_then(|route| Exporter::lines(&collector, route, &resource, seams));
        exporting.audit = usable(exporter, &collector, &mut ignored)?.map(|(exporter, silence)| {
            let provider = SdkLoggerProvider::builder().with_batch_exporter(exporter).with_resource(resource);
            (provider.build(), silence)
        });
    }
    // What is wrong with the variables for all signals was noted twice.
    let mut told = BTreeSet::new();
    ignored.retain(|line| told.insert(line.clone()));
    Ok((exporting, ignored))
}

/// The authorities that the collector's certificate may come from, and the proxies on the way to it.
async fn route(collector: &Collector, ignored: &mut Vec<String>, seams: &Seams) -> Result<Route, String> {
    let (environment, warnings) = crate::net::outgoing::usable(Environment::of_process(), seams).await;
    ignored.extend(warnings);
    let trust = Trust::file_or_system(collector.certificate.as_deref(), &environment, seams).await;
    let trust = trust.map_err(|error| in_one_line(&error))?;
    Ok(Route { trust, proxies: Proxies::of(&environment).map_err(|error| error.to_string())? })
}

fn usable<T>(
    exporter: Result<T, String>,
    collector: &Collector,
    ignored: &mut Vec<String>,
) -> Result<Option<T>, Error> {
    match exporter {
        Ok(exporter) => Ok(Some(exporter)),
        Err(detail) if collector.said_by == OWN_ENDPOINT => {
            Err(Error::Endpoint { endpoint: collector.url.clone(), detail })
        }
        Err(detail) => {
            ignored.push(format!("nothing is exported, because {} cannot be used: {detail}", collector.said_by));
            Ok(None)
        }
    }
}

impl Telemetry {
    pub fn tracing(&self) -> Tracing {
        Tracing { exports: self.exporting.spans.is_some() }
    }

    /// Exports what is left, for less than a second. Logs a failure, unless the collector has failed before.
    pub async fn shutdown(self, spawner: Spawner) {
        let Exporting { spans, audit } = self.exporting;
        let spans = spans.map(|(provider, silence)| {
            let end: Box<dyn FnOnce() -> OTelSdkResult + Send> =
                Box::new(move || provider.shutdown_with_timeout(FLUSH_TIMEOUT));
            (end, silence)
        });
        let audit = audit.map(|(provider, silence)| {
            let end: Box<dyn FnOnce() -> OTelSdkResult + Send> =
                Box::new(move || provider.shutdown_with_timeout(FLUSH_TIMEOUT));
            (end, silence)
        });
        let ends = spans
            .into_iter()
            .chain(audit)
            .map(|(end, silence)| async move { silence.note(&spawner.blocking(end).await) });
        futures_util::future::join_all(ends).await;
    }
}

impl RequestSpan {
    /// Adds an attribute to the span. Never an id of an entity.
    pub fn tell(&self, name: &'static str, value: String) {
        self.span.set_attribute(name, value);
    }
}

impl Tracing {
    /// Makes no spans.
    pub const OFF: Self = Self { exports: false };

    pub fn exports(self) -> bool {
        self.exports
    }

    /// Makes the span of a part of a request with the trace `parent`, if that is exported. It ends when it is dropped.
    pub fn part(name: &'static str, role: Role, parent: Traceparent, random: &dyn Random) -> RequestSpan {
        let received = TraceContext { parent, state: "" };
        Self { exports: parent.is_sampled() }.request(name, role, Some(received), random)
    }

    /// Makes an internal span below `parent`, which must be recorded.
    pub fn step(name: &'static str, parent: Traceparent) -> RequestSpan {
        let span = open(name, Role::Internal, Some(TraceContext { parent, state: "" }));
        RequestSpan { traceparent: traceparent_of(&span).unwrap_or(parent), span }
    }

    /// Makes the span of one request, which continues the trace `received` or starts one. `name` is one of few, such as
    /// `POST /v1/entities/{kind}/{id}/{command}`: no ids in it.
    ///
    /// Without export it makes no span, and passes on the received trace.
    pub fn request(
        self,
        name: &'static str,
        role: Role,
        received: Option<TraceContext<'_>>,
        random: &dyn Random,
    ) -> RequestSpan {
        if !self.exports {
            let traceparent = received.map_or_else(|| Traceparent::start(random), |received| received.parent);
            return RequestSpan { span: Span::none(), traceparent };
        }
        let span = open(name, role, received);
        let made = traceparent_of(&span);
        let traceparent =
            made.or(received.map(|received| received.parent)).unwrap_or_else(|| Traceparent::start(random));
        RequestSpan { span, traceparent }
    }
}

fn open(name: &'static str, role: Role, received: Option<TraceContext<'_>>) -> Span {
    let kind = match role {
        Role::Server => "server",
        Role::Client => "client",
        Role::Internal => "internal",
    };
    let span = tracing::info_span!(target: "berth", "request", otel.name = name, otel.kind = kind);
    if let Some(received) = received {
        // Fails only if the span is disabled or not exported, and then there is no trace to continue.
        let _ = span.set_parent(Context::new().with_remote_span_context(remote(received)));
    }
    span
}

fn remote(TraceContext { parent, state }: TraceContext<'_>) -> SpanContext {
    let flags = if parent.is_sampled() { TraceFlags::SAMPLED } else { TraceFlags::NOT_SAMPLED };
    let trace_id = TraceId::from(parent.trace_id());
    // A malformed one is dropped, as the standard demands.
    let state = TraceState::from_str(state).unwrap_or_default();
    SpanContext::new(trace_id, SpanId::from(parent.parent_id()), flags, true, state)
}

fn traceparent_of(span: &Span) -> Option<Traceparent> {
    let context = span.context();
    let context = context.span().span_context().clone();
    let (trace_id, span_id) = (context.trace_id().to_bytes(), context.span_id().to_bytes());
    Traceparent::new(u128::from_be_bytes(trace_id), u64::from_be_bytes(span_id), context.is_sampled())
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;
    use crate::seam::Seams;
    use crate::seam::random::SeededRandom;

    const RECEIVED: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

    /// A subscriber that exports spans to this address.
    async fn exporting_to(endpoint: &str, seams: &Seams) -> (impl Subscriber + Send + Sync + 'static, Telemetry) {
        let config = Config { otlp_endpoint: Some(endpoint.to_owned()), ..Config::default() };
        let variables = Variables(&|_| None);
        let (exporting, ignored) = exporting(&variables, &config, "berth-probe", "instance-7", seams).await.unwrap();
        assert!(ignored.is_empty());
        build(&config, exporting, FloodLimit::default()).unwrap()
    }

    #[test]
    fn without_a_collector_a_request_makes_no_span_and_passes_the_trace_on() {
        let random = SeededRandom::new(1);
        let (subscriber, telemetry) = build(&Config::default(), Exporting::default(), FloodLimit::default()).unwrap();
        tracing::subscriber::with_default(subscriber, || {
            let received = TraceContext::parse(RECEIVED);
            let request = telemetry.tracing().request("GET", Role::Server, received, &random);
            assert!(request.span.is_disabled());
            assert_eq!(Some(request.traceparent), received.map(|received| received.parent));
            let started = telemetry.tracing().request("GET", Role::Server, None, &random);
            assert_ne!(started.traceparent.trace_id(), 0);
        });
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn with_a_collector_a_request_continues_the_trace_it_came_with() {
        // With a single dispatcher, tracing caches whether a line is wanted from the first thread that reaches it. Threads of
        // other tests have no subscriber, so a second dispatcher turns that off.
        let _another = tracing::Dispatch::new(tracing::subscriber::NoSubscriber::default());
        let random = SeededRandom::new(1);
        let (subscriber, telemetry) = exporting_to("http://127.0.0.1:1", &Seams::system()).await;
        tracing::subscriber::with_default(subscriber, || {
            let received = Traceparent::parse(RECEIVED).unwrap();
            let context = TraceContext { parent: received, state: "rojo=1,congo=2" };
            let request = telemetry.tracing().request("GET", Role::Server, Some(context), &random);
            assert!(!request.span.is_disabled());
            assert_eq!(request.traceparent.trace_id(), received.trace_id());
            assert_ne!(request.traceparent.parent_id(), received.parent_id());
            assert!(request.traceparent.is_sampled());
            let context = request.span.context();
            assert_eq!(context.span().span_context().trace_state().header(), "rojo=1,congo=2");
            // A trace that the caller does not record is not recorded here.
            let parent = Traceparent::new(7, 7, false).unwrap();
            let unsampled = TraceContext { parent, state: "=malformed" };
            let request = telemetry.tracing().request("GET", Role::Server, Some(unsampled), &random);
            assert!(!request.traceparent.is_sampled());
            assert_eq!(request.traceparent.trace_id(), 7);
        });
    }

    /// A listener in place of a collector: enough of HTTP/2 to receive one call, whose bytes show what was exported.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn shutdown_sends_what_is_left_to_the_collector() {
        // As above: threads of other tests have no subscriber, which must not turn these spans off.
        let _another = tracing::Dispatch::new(tracing::subscriber::NoSubscriber::default());
        let seams = Seams::system();
        let mut listener = seams.network.listen("127.0.0.1:0").await.unwrap();
        let endpoint = format!("http://{}", listener.local_address().unwrap());
        let collector = seams.spawner.spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            // An empty SETTINGS frame is all the client needs to hear before it sends.
            stream.write_all(&[0, 0, 0, 4, 0, 0, 0, 0, 0]).await.unwrap();
            let mut received = Vec::new();
            let mut chunk = [0; 4096];
            while !received.windows(11).any(|w| w == b"berth-probe") || !received.windows(9).any(|w| w == b"GET /test")
            {
                match stream.read(&mut chunk).await {
                    Ok(length) if length > 0 => received.extend_from_slice(&chunk[..length]),
                    _ => break,
                }
            }
            received
        });
        let (subscriber, telemetry) = exporting_to(&endpoint, &seams).await;
        tracing::subscriber::with_default(subscriber, || {
            let received = TraceContext::parse(RECEIVED);
            drop(telemetry.tracing().request("GET /test", Role::Server, received, &SeededRandom::new(1)));
        });
        // The listener never answers the call, so that the exporter reports a failure; what counts is what it sent.
        telemetry.shutdown(seams.spawner).await;
        let received = collector.await.unwrap();
        let contains = |needle: &[u8]| received.windows(needle.len()).any(|window| window == needle);
        assert!(contains(b"PRI * HTTP/2.0"));
        assert!(contains(b"berth-probe") && contains(b"instance-7") && contains(b"GET /test"));
        let trace_id = Traceparent::parse(RECEIVED).unwrap().trace_id().to_be_bytes();
        assert!(contains(&trace_id), "the exported span is in the caller's trace");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn audit_lines_and_no_others_are_sent_to_the_collector() {
        let _another = tracing::Dispatch::new(tracing::subscriber::NoSubscriber::default());
        let seams = Seams::system();
        let mut listener = seams.network.listen("127.0.0.1:0").await.unwrap();
        let endpoint = format!("http://{}", listener.local_address().unwrap());
        let (subscriber, telemetry) = exporting_to(&endpoint, &seams).await;
        let received = seams.spawner.spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.write_all(&[0, 0, 0, 4, 0, 0, 0, 0, 0]).await.unwrap();
            let (mut received, mut chunk) = (Vec::new(), [0; 4096]);
            while !received.windows(8).any(|w| w == b"key:shop") {
                match stream.read(&mut chunk).await {
                    Ok(length) if length > 0 => received.extend_from_slice(&chunk[..length]),
                    _ => break,
                }
            }
            received
        });
        tracing::subscriber::with_default(subscriber, || {
            tracing::info!("an ordinary line");
            tracing::info!(target: AUDIT, principal = "key:shop", "administrative request");
        });
        telemetry.shutdown(seams.spawner).await;
        let received = received.await.unwrap();
        let contains = |needle: &[u8]| received.windows(needle.len()).any(|window| window == needle);
        assert!(contains(b"administrative request") && contains(b"key:shop") && contains(b"instance-7"));
        assert!(!contains(b"ordinary"));
    }

    #[test]
    fn bad_values_are_refused_with_what_is_allowed() {
        let refused = |config: Config| config.validate().unwrap_err().to_string();
        let error = refused(Config { filter: "info,=".into(), ..Config::default() });
        assert!(error.starts_with("filter: \"info,=\" is not allowed"), "{error}");
        let error = refused(Config { otlp_endpoint: Some("collector:4317".into()), ..Config::default() });
        assert!(error.starts_with("otlp_endpoint: \"collector:4317\" is not allowed"), "{error}");
        let error = refused(Config { sample_ratio: Some(1.5), ..Config::default() });
        assert_eq!(error, "sample_ratio: 1.5 is not allowed; allowed are 0 to 1");
        assert!(Config::default().validate().is_ok());
    }
}
