//! Sets up `tracing` for a program of Berth: its log as text or JSON, and the export to a collector if one is configured.

use std::io::IsTerminal;

use futures_util::future::LocalBoxFuture;
use serde::{Deserialize, Serialize};
use tracing::subscriber::NoSubscriber;
use tracing::{Dispatch, Subscriber};
use tracing_subscriber::filter::FilterExt;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Layer, fmt};

use super::entity_names::NameEntities;
use super::filter::Filter;
use super::flood::FloodLimit;
use super::log_queue::LogQueue;
use super::variables::Variables;
use super::{Error, Export, Tracing, loss};
use crate::process::config::{self, Validate};
use crate::seam::{Seams, Spawner};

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
        if Variables::OF_PROCESS.traces(self).is_some() && !Tracing::of_process().exports() {
            tracing::warn!(
                "Berth exports no traces and no audit lines, because this program sets up its own log; add the layer of \
                 Berth's `Export` to it, and set OTEL_EXPORTER_OTLP_ENDPOINT"
            );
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
            let without_password = endpoint.rsplit('@').next().unwrap_or_default();
            config::allow(is_address, "otlp_endpoint", format!("{without_password:?}"), addresses)?;
        }
        self.sample_ratio.map_or(Ok(()), |ratio| config::within("sample_ratio", ratio, 0.0..=1.0))
    }
}

/// Writes the log and exports in the background. Hold it until the process ends, then call [`Telemetry::shutdown`].
/// Dropping it flushes the log.
#[derive(Debug)]
pub struct Telemetry {
    export: Export,
    tracing: Tracing,
    /// `None` if the program has its own subscriber.
    log: Option<LogQueue>,
}

/// Sets up logs for this process, and the export of spans and audit lines if the configuration or OpenTelemetry's own variables
/// name a collector. `service_name` and `instance` identify them, unless the variables do. A program that has a subscriber already
/// keeps it, and exports only through an [`Export`] of its own.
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
        return Ok(Telemetry { export: Export::default(), tracing: Tracing::of_process(), log: None });
    }

    let export = Export::new(&Variables::OF_PROCESS, config, service_name, instance, seams).await?;
    let flood_limit = FloodLimit::default();
    let (subscriber, telemetry) = build(config, export, flood_limit.clone())?;
    // This fails if the program has a logger for the crate `log`. The subscriber is installed by then, and both are kept.
    drop(subscriber.try_init());
    telemetry.log.iter().for_each(LogQueue::install);
    seams.spawner.spawn(flood_limit.run(seams.spawner));
    seams.spawner.spawn(loss::report(seams.spawner));

    let of_filter = Filter::parse(&config.filter).ok().and_then(|filter| filter.warning);
    telemetry.export.ignored.iter().chain(&of_filter).for_each(|warning| tracing::warn!("{warning}"));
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
    export: Export,
    flood_limit: FloodLimit,
) -> Result<(impl Subscriber + Send + Sync + use<>, Telemetry), Error> {
    let Filter { filter, .. } =
        Filter::parse(&config.filter).map_err(|detail| Error::Filter { filter: config.filter.clone(), detail })?;
    // Logs go to standard error, so that standard output stays for what a program says to its user.
    let queue = LogQueue::start(std::io::stderr()).map_err(Error::Thread)?;
    let log = log_layer(config.format, queue.clone()).with_filter(filter.and(flood_limit));
    let subscriber = tracing_subscriber::registry().with(log).with(export.layer());
    Ok((subscriber, Telemetry { tracing: export.tracing(), export, log: Some(queue) }))
}

fn log_layer<S>(format: LogFormat, queue: LogQueue) -> Box<dyn Layer<S> + Send + Sync>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
{
    match format {
        LogFormat::Pretty => {
            let colours = std::io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|v| v.is_empty());
            fmt::layer().with_writer(queue).with_ansi(colours).map_event_format(NameEntities).boxed()
        }
        LogFormat::Json => {
            fmt::layer().json().flatten_event(true).with_writer(queue).map_event_format(NameEntities).boxed()
        }
    }
}

impl Telemetry {
    pub fn tracing(&self) -> Tracing {
        self.tracing
    }

    /// Exports what is left, and flushes the log. Each takes at most a second.
    pub async fn shutdown(mut self, spawner: Spawner) {
        std::mem::take(&mut self.export).shutdown_on(spawner).await;
    }
}

impl Drop for Telemetry {
    fn drop(&mut self) {
        self.log.iter().for_each(LogQueue::end);
    }
}

#[cfg(test)]
mod tests {
    use opentelemetry::trace::TraceContextExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tracing_opentelemetry::OpenTelemetrySpanExt;

    use super::*;
    use crate::seam::Seams;
    use crate::seam::random::SeededRandom;
    use crate::telemetry::{AUDIT, Role, TraceContext, Traceparent};

    const RECEIVED: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

    /// A subscriber that exports spans to this address.
    async fn exporting_to(endpoint: &str, seams: &Seams) -> (impl Subscriber + Send + Sync + 'static, Telemetry) {
        let config = Config { otlp_endpoint: Some(endpoint.to_owned()), ..Config::default() };
        let variables = Variables(&|_| None);
        let export = Export::new(&variables, &config, "berth-probe", "instance-7", seams).await.unwrap();
        assert!(export.ignored.is_empty());
        build(&config, export, FloodLimit::default()).unwrap()
    }

    #[test]
    fn without_a_collector_a_request_makes_no_span_and_passes_the_trace_on() {
        let random = SeededRandom::new(1);
        let (subscriber, telemetry) = build(&Config::default(), Export::default(), FloodLimit::default()).unwrap();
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
