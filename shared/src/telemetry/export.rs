//! Connects `tracing` to an OTLP collector. Berth's programs and those that use its builders install the same layer.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use opentelemetry::InstrumentationScope;
use opentelemetry::trace::TracerProvider as _;
use opentelemetry_appender_tracing::layer::OpenTelemetryTracingBridge;
use opentelemetry_sdk::logs::SdkLoggerProvider;
use opentelemetry_sdk::trace::SdkTracerProvider;
use tracing::{Level, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::filter::{FilterExt, LevelFilter, Targets, filter_fn};
use tracing_subscriber::registry::LookupSpan;

use super::export_queue::ExportQueue;
use super::exporter::{Exporter, Route, Silence};
use super::filter::Filter;
use super::variables::{Collector, OWN_ENDPOINT, Signal, Variables};
use super::{AUDIT, Config, Error, Tracer, Tracing, instance_at, loss, unused_variables};
use crate::net::outgoing::Proxies;
use crate::net::tls::Trust;
use crate::process::cause::in_one_line;
use crate::process::config::Environment;
use crate::seam::{Seams, Spawner};

/// Names the version of OpenTelemetry's semantic conventions that the spans follow.
const SCHEMA_URL: &str = "https://opentelemetry.io/schemas/1.44.0";
/// The lines of these modules are never exported, because each export would cause more of them.
const TRANSPORT: [&str; 8] =
    ["berth_shared::net::outgoing", "h2", "hickory", "hyper", "log", "opentelemetry", "tonic", "tower"];
/// Time limit for the last export, so that a silent collector delays the end of a process by less than a second.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(800);

/// Set once the subscriber of this process has a layer that exports spans.
static TRACER: OnceLock<Tracer> = OnceLock::new();

/// Exports Berth's spans and log lines in the background, as OpenTelemetry's `OTEL_*` variables say. A program with its
/// own subscriber adds [`Export::layer`] to it before it starts a node or a gateway.
#[derive(Debug, Default)]
pub struct Export {
    spans: Option<(SdkTracerProvider, Arc<Silence>)>,
    lines: Option<(SdkLoggerProvider, Arc<Silence>)>,
    /// Selects the lines that are exported besides those of the audit log.
    filter: Option<String>,
    /// Settings that are ignored, as sentences for the log.
    pub(super) ignored: Vec<String>,
}

impl Export {
    /// Prepares the export for the service `service_name`. Without a collector's address, nothing is exported. Warnings
    /// about the variables go to standard error, because the program has no log yet.
    pub async fn start(service_name: &str) -> Result<Self, Error> {
        let (config, seams, instance) =
            (Config::default(), Seams::system(), instance_at(&std::process::id().to_string()));
        let export = Box::pin(Self::new(&Variables::OF_PROCESS, &config, service_name, &instance, &seams)).await?;
        export.ignored.iter().for_each(|warning| eprintln!("berth: {warning}"));
        seams.spawner.spawn(loss::report(seams.spawner));
        Ok(export)
    }

    /// The layer for the program's subscriber. It takes only the spans with the target `berth`, so filter those from
    /// any other layer of `tracing-opentelemetry`. Filter your log with `with_filter` on its own layer, because a
    /// filter on the whole subscriber would also hide Berth's spans.
    pub fn layer<S>(&self) -> Box<dyn Layer<S> + Send + Sync>
    where
        S: Subscriber + for<'a> LookupSpan<'a> + Send + Sync,
    {
        let spans = self.spans.as_ref().map(|(provider, _)| {
            TRACER.get_or_init(|| Tracer::new(provider.tracer_with_scope(scope())));
            // Log lines stay out of spans, because a kind's lines may quote data.
            let ours = filter_fn(|about| about.is_span() && about.target() == "berth" && *about.level() <= Level::INFO);
            let tracer = provider.tracer_with_scope(scope());
            let layer =
                tracing_opentelemetry::layer::<S>().with_tracer(tracer).with_location(false).with_threads(false);
            layer.with_tracked_inactivity(false).with_filter(ours.with_max_level_hint(LevelFilter::INFO)).boxed()
        });

        let lines = self.lines.as_ref().map(|(provider, _)| -> Box<dyn Layer<S> + Send + Sync> {
            let bridge = OpenTelemetryTracingBridge::new(provider);
            // The audit log is exported whatever the log's filter says.
            let audit = Targets::new().with_target(AUDIT, LevelFilter::INFO);
            let Some(Ok(Filter { filter, .. })) = self.filter.as_deref().map(Filter::parse) else {
                return Box::new(bridge.with_filter(audit));
            };
            let harmless = filter_fn(|about| !is_of_transport(about.target())).with_max_level_hint(LevelFilter::TRACE);
            Box::new(bridge.with_filter(filter.and(harmless).or(audit)))
        });

        let layers: Vec<_> = spans.into_iter().chain(lines).collect();
        Box::new((!layers.is_empty()).then_some(layers))
    }

    /// Exports what is left, for less than a second. Logs a failure, unless the collector has failed before.
    pub async fn shutdown(self) {
        self.shutdown_on(Spawner::Threads).await;
    }

    /// Starts the exporters. An unusable address is an error only if it is our own setting.
    pub(super) async fn new(
        variables: &Variables<'_>,
        config: &Config,
        service_name: &str,
        instance: &str,
        seams: &Seams,
    ) -> Result<Self, Error> {
        let resource = variables.resource(service_name, instance);
        let (mut spans, mut lines, mut ignored) = (None, None, unused_variables::warnings(variables, config));

        if let Some(traces) = variables.traces(config) {
            ignored.extend(traces.ignored);
            let exporter = route(&traces.collector, &mut ignored, seams).await;
            let exporter = exporter.and_then(|route| Exporter::spans(&traces.collector, route, &resource, seams));
            spans = usable(exporter, &traces.collector, &mut ignored)?.map(|(exporter, silence)| {
                let queue = ExportQueue::of_spans(exporter, variables.queue_size(Signal::Traces));
                (SdkTracerProvider::builder().with_span_processor(queue).with_sampler(traces.sampler).build(), silence)
            });
        }

        if let Some(collector) = variables.collector(Signal::Logs, config, &mut ignored) {
            let exporter = route(&collector, &mut ignored, seams).await;
            let exporter = exporter.and_then(|route| Exporter::lines(&collector, route, &resource, seams));
            lines = usable(exporter, &collector, &mut ignored)?.map(|(exporter, silence)| {
                let queue = ExportQueue::of_lines(exporter, variables.queue_size(Signal::Logs));
                (SdkLoggerProvider::builder().with_log_processor(queue).build(), silence)
            });
        }

        // A mistake in a variable for all signals was noted twice.
        let mut told = BTreeSet::new();
        ignored.retain(|line| told.insert(line.clone()));
        let filter = variables.names_otlp("OTEL_LOGS_EXPORTER").then(|| config.filter.clone());
        Ok(Self { spans, lines, filter, ignored })
    }

    pub(super) fn tracing(&self) -> Tracing {
        Tracing { exports: self.spans.is_some() }
    }

    pub(super) async fn shutdown_on(self, spawner: Spawner) {
        let Self { spans, lines, .. } = self;
        let spans = async move {
            if let Some((provider, silence)) = spans {
                silence.note(&spawner.blocking(move || provider.shutdown_with_timeout(FLUSH_TIMEOUT)).await);
            }
        };
        let lines = async move {
            if let Some((provider, silence)) = lines {
                silence.note(&spawner.blocking(move || provider.shutdown_with_timeout(FLUSH_TIMEOUT)).await);
            }
        };
        futures_util::future::join(spans, lines).await;
    }
}

impl Tracing {
    /// Makes spans if the program has installed the layer of an [`Export`] that has a collector.
    pub fn of_process() -> Self {
        Self { exports: TRACER.get().is_some() }
    }

    /// Makes spans from measured times. `None` if no spans are exported.
    pub fn tracer(self) -> Option<Tracer> {
        TRACER.get().filter(|_| self.exports).cloned()
    }
}

pub(super) fn scope() -> InstrumentationScope {
    InstrumentationScope::builder("berth").with_schema_url(SCHEMA_URL).build()
}

fn is_of_transport(target: &str) -> bool {
    let mut rests = TRANSPORT.iter().filter_map(|module| target.strip_prefix(module));
    rests.any(|rest| !rest.starts_with(char::is_alphanumeric))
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
        Err(detail) if collector.said_by == OWN_ENDPOINT => Err(Error::Endpoint { detail }),
        Err(detail) => {
            ignored.push(format!("nothing is exported, because {} cannot be used: {detail}", collector.said_by));
            Ok(None)
        }
    }
}
