//! Reads OpenTelemetry's standard environment variables. The program's own configuration takes precedence. Pure: the variables
//! are passed in. The exporter itself reads those for headers and compression.
//!
//! An invalid variable may cost spans and is logged, but never keeps a program from starting: these variables are often set for
//! many programs at once.

use std::path::PathBuf;
use std::time::Duration;

use opentelemetry::KeyValue;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::trace::Sampler;
use percent_encoding::percent_decode_str;

use super::Config;
use crate::process::config::without_line_end;

/// Our own setting, which takes precedence over the variables.
pub(super) const OWN_ENDPOINT: &str = "telemetry.otlp_endpoint";
/// Time limit for one export with its retries, unless a variable sets another. It is that of the specification.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(10);
/// The default of the specification.
const QUEUE_SIZE: usize = 2048;

/// Looks up environment variables by name.
pub(super) struct Variables<'a>(pub(super) &'a (dyn Fn(&str) -> Option<String> + Sync));

/// Collector and sampling of the exported spans.
#[derive(Debug)]
pub(super) struct Traces {
    pub(super) collector: Collector,
    pub(super) sampler: Sampler,
    /// Settings that are ignored, as sentences for the log.
    pub(super) ignored: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Collector {
    pub(super) protocol: Protocol,
    /// Address of the collector, for HTTP with its path.
    pub(super) url: String,
    /// PEM file with the authorities to trust, instead of those of the system.
    pub(super) certificate: Option<PathBuf>,
    pub(super) timeout: Duration,
    /// Name of the setting that has the address.
    pub(super) said_by: &'static str,
}

/// Kind of exported telemetry, which some variables are for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Signal {
    Traces,
    Logs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Protocol {
    Grpc,
    Http,
}

impl Variables<'_> {
    pub(super) const OF_PROCESS: Self = Self(&|name| std::env::var(name).ok());

    pub(super) fn is_disabled(&self) -> bool {
        self.get("OTEL_SDK_DISABLED").is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }

    /// True if the variable `name` lists the exporter `otlp`.
    pub(super) fn names_otlp(&self, name: &str) -> bool {
        self.get(name).is_some_and(|listed| listed.split(',').any(|choice| choice.trim().eq_ignore_ascii_case("otlp")))
    }

    /// The number of items that may wait for their export.
    pub(super) fn queue_size(&self, signal: Signal) -> usize {
        let name = match signal {
            Signal::Traces => "OTEL_BSP_MAX_QUEUE_SIZE",
            Signal::Logs => "OTEL_BLRP_MAX_QUEUE_SIZE",
        };
        self.get(name).and_then(|size| size.parse().ok()).unwrap_or(QUEUE_SIZE)
    }

    /// `None` if no spans are to be exported.
    pub(super) fn traces(&self, config: &Config) -> Option<Traces> {
        let mut ignored = Vec::new();
        let collector = self.collector(Signal::Traces, config, &mut ignored)?;
        Some(Traces { collector, sampler: self.sampler(config, &mut ignored), ignored })
    }

    /// The collector for `signal`; `None` if it is not to be exported.
    pub(super) fn collector(&self, signal: Signal, config: &Config, ignored: &mut Vec<String>) -> Option<Collector> {
        let (said_by, protocol, url) = self.address(signal, config, ignored).filter(|_| !self.is_disabled())?;
        let written = self.of(signal, "TIMEOUT");
        let timeout = written.as_ref().and_then(|value| value.parse().ok()).filter(|millis| *millis > 0);
        if let (Some(value), None) = (written, timeout) {
            ignored.push(format!("OTEL_EXPORTER_OTLP_TIMEOUT: {value:?} is ignored; it must be milliseconds above 0"));
        }
        if self.of(signal, "CLIENT_CERTIFICATE").is_some() {
            ignored.push(
                "OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE is ignored; the collector is shown no certificate".to_owned(),
            );
        }
        if protocol == Protocol::Grpc && url.trim_end_matches("/v1/traces").trim_end_matches('/').ends_with(":4318") {
            ignored.push(format!(
                "{said_by} is used with gRPC, but collectors usually speak HTTP on port 4318 and gRPC on 4317"
            ));
        }
        Some(Collector {
            protocol,
            url,
            certificate: self.of(signal, "CERTIFICATE").map(PathBuf::from),
            timeout: timeout.map_or(EXPORT_TIMEOUT, Duration::from_millis),
            said_by,
        })
    }

    /// Describes this process. The variables take precedence over `service_name` and `instance`.
    pub(super) fn resource(&self, service_name: &str, instance: &str) -> Resource {
        let own = [
            ("service.name", service_name),
            ("service.instance.id", instance),
            ("service.version", env!("CARGO_PKG_VERSION")),
        ];
        let own = own.map(|(name, value)| KeyValue::new(name, value.to_owned()));
        let listed = self.get("OTEL_RESOURCE_ATTRIBUTES").unwrap_or_default();
        let decode = |text: &str| percent_decode_str(text.trim()).decode_utf8_lossy().into_owned();
        let listed = listed.split(',').filter_map(|entry| entry.split_once('='));
        let listed = listed.map(|(name, value)| KeyValue::new(decode(name), decode(value)));
        let name = self.get("OTEL_SERVICE_NAME").map(|name| KeyValue::new("service.name", name));
        Resource::builder().with_attributes(own.into_iter().chain(listed).chain(name)).build()
    }

    fn address(
        &self,
        signal: Signal,
        config: &Config,
        ignored: &mut Vec<String>,
    ) -> Option<(&'static str, Protocol, String)> {
        let (off, own, path) = match signal {
            Signal::Traces => ("OTEL_TRACES_EXPORTER", "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "traces"),
            Signal::Logs => ("OTEL_LOGS_EXPORTER", "OTEL_EXPORTER_OTLP_LOGS_ENDPOINT", "logs"),
        };
        let is_off = self.get(off).is_some_and(|exporter| exporter.eq_ignore_ascii_case("none"));
        if let Some(endpoint) = &config.otlp_endpoint {
            // The setting is for traces first, so a collector that takes no logs can be spared them.
            let is_spared = is_off && signal == Signal::Logs;
            return (!is_spared).then(|| (OWN_ENDPOINT, Protocol::Grpc, endpoint.clone()));
        }
        if is_off {
            return None;
        }
        let (said_by, url, is_whole) = match self.get(own) {
            Some(url) => (own, url, true),
            None => ("OTEL_EXPORTER_OTLP_ENDPOINT", self.get("OTEL_EXPORTER_OTLP_ENDPOINT")?, false),
        };
        // The specification has HTTP by default, but 4317 is the port of gRPC, which never answers HTTP/1.1.
        let is_grpc_port = url.trim_end_matches('/').ends_with(":4317");
        let usual = if is_grpc_port { Protocol::Grpc } else { Protocol::Http };
        let protocol = match self.of(signal, "PROTOCOL").map(|name| name.to_ascii_lowercase()).as_deref() {
            None => usual,
            Some("grpc") => Protocol::Grpc,
            Some("http/protobuf") => Protocol::Http,
            Some(other) => {
                ignored.push(format!(
                    "OTEL_EXPORTER_OTLP_PROTOCOL: {other:?} is not known here; known are \"grpc\" and \"http/protobuf\""
                ));
                usual
            }
        };
        let url = match protocol {
            Protocol::Http if is_whole => url,
            Protocol::Http => format!("{}/v1/{path}", url.trim_end_matches('/')),
            Protocol::Grpc if url.contains("://") => url,
            Protocol::Grpc if self.of(signal, "INSECURE").is_some_and(|value| value.eq_ignore_ascii_case("true")) => {
                format!("http://{url}")
            }
            Protocol::Grpc => format!("https://{url}"),
        };
        Some((said_by, protocol, url))
    }

    fn sampler(&self, config: &Config, ignored: &mut Vec<String>) -> Sampler {
        let of_parent = |root: Sampler| Sampler::ParentBased(Box::new(root));
        if let Some(ratio) = config.sample_ratio {
            return of_parent(Sampler::TraceIdRatioBased(ratio));
        }
        let name = self.get("OTEL_TRACES_SAMPLER").map(|name| name.to_ascii_lowercase());
        let written = self.get("OTEL_TRACES_SAMPLER_ARG");
        let ratio = written.as_ref().and_then(|ratio| ratio.parse().ok()).filter(|ratio| (0.0..=1.0).contains(ratio));
        let takes_ratio = name.as_ref().is_some_and(|name| name.ends_with("traceidratio"));
        if let Some(value) = written.filter(|_| ratio.is_none() || !takes_ratio) {
            ignored.push(format!(
                "OTEL_TRACES_SAMPLER_ARG: {value:?} is ignored; it must be a number from 0 to 1, and OTEL_TRACES_SAMPLER must be \
                 traceidratio or parentbased_traceidratio"
            ));
        }
        let by_ratio = Sampler::TraceIdRatioBased(ratio.unwrap_or(1.0));
        match name.as_deref() {
            None | Some("parentbased_always_on") => of_parent(Sampler::AlwaysOn),
            Some("parentbased_always_off") => of_parent(Sampler::AlwaysOff),
            Some("parentbased_traceidratio") => of_parent(by_ratio),
            Some("always_on") => Sampler::AlwaysOn,
            Some("always_off") => Sampler::AlwaysOff,
            Some("traceidratio") => by_ratio,
            Some(other) => {
                ignored.push(format!("OTEL_TRACES_SAMPLER: {other:?} is not known here, so all traces are exported"));
                of_parent(Sampler::AlwaysOn)
            }
        }
    }

    /// The variable for one signal, or else the one for all of them.
    fn of(&self, signal: Signal, name: &str) -> Option<String> {
        let own = match signal {
            Signal::Traces => format!("OTEL_EXPORTER_OTLP_TRACES_{name}"),
            Signal::Logs => format!("OTEL_EXPORTER_OTLP_LOGS_{name}"),
        };
        self.get(&own).or_else(|| self.get(&format!("OTEL_EXPORTER_OTLP_{name}")))
    }

    /// An empty variable counts as unset, as the specification demands.
    pub(super) fn get(&self, name: &str) -> Option<String> {
        let value = (self.0)(name)?;
        let value = without_line_end(&value).trim();
        (!value.is_empty()).then(|| value.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with<T>(variables: &[(&str, &str)], read: impl Fn(&Variables<'_>) -> T) -> T {
        let find =
            |name: &str| variables.iter().find(|(known, _)| *known == name).map(|(_, value)| (*value).to_owned());
        read(&Variables(&find))
    }

    fn export(variables: &[(&str, &str)], config: &Config) -> Option<Traces> {
        with(variables, |variables| variables.traces(config))
    }

    #[test]
    fn the_collector_is_where_the_variables_say() {
        use Protocol::{Grpc, Http};
        const ALL: &str = "OTEL_EXPORTER_OTLP_ENDPOINT";
        const TRACES: &str = "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT";
        const PROTOCOL: &str = "OTEL_EXPORTER_OTLP_PROTOCOL";
        for (variables, protocol, url) in [
            (&[(ALL, "http://c:4318")][..], Http, "http://c:4318/v1/traces"),
            (&[(ALL, "https://c/otlp/\n")], Http, "https://c/otlp/v1/traces"),
            (&[(ALL, "http://c:4317")], Grpc, "http://c:4317"),
            (&[(ALL, "http://c:1"), (PROTOCOL, "grpc")], Grpc, "http://c:1"),
            (&[(ALL, "http://c:4317"), (PROTOCOL, "http/protobuf")], Http, "http://c:4317/v1/traces"),
            (&[(ALL, "http://a"), (TRACES, "http://c/x")], Http, "http://c/x"),
            (
                &[(ALL, "http://c"), (PROTOCOL, "grpc"), ("OTEL_EXPORTER_OTLP_TRACES_PROTOCOL", "http/protobuf")],
                Http,
                "http://c/v1/traces",
            ),
            (&[(ALL, "c:1"), (PROTOCOL, "grpc")], Grpc, "https://c:1"),
            (&[(ALL, "c:1"), (PROTOCOL, "grpc"), ("OTEL_EXPORTER_OTLP_INSECURE", "true")], Grpc, "http://c:1"),
        ] {
            let export = export(variables, &Config::default()).unwrap();
            assert_eq!((export.collector.protocol, export.collector.url.as_str()), (protocol, url), "{variables:?}");
            assert!(export.ignored.is_empty(), "{variables:?}");
        }
        let ours = Config { otlp_endpoint: Some("http://ours:1".to_owned()), ..Config::default() };
        let theirs = [(ALL, "http://theirs:2"), (PROTOCOL, "http/protobuf")];
        let ours = export(&theirs, &ours).unwrap().collector;
        assert_eq!((ours.protocol, ours.url.as_str()), (Grpc, "http://ours:1"));
        for off in [
            &[][..],
            &[(ALL, "")],
            &[(ALL, "http://c"), ("OTEL_SDK_DISABLED", "True")],
            &[(ALL, "http://c"), ("OTEL_TRACES_EXPORTER", "none")],
        ] {
            assert!(export(off, &Config::default()).is_none(), "{off:?}");
        }
    }

    #[test]
    fn log_lines_have_variables_of_their_own() {
        let logs = |variables: &[(&str, &str)]| {
            with(variables, |variables| variables.collector(Signal::Logs, &Config::default(), &mut Vec::new()))
        };
        let all = ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://c");
        assert_eq!(logs(&[all]).unwrap().url, "http://c/v1/logs");
        assert_eq!(logs(&[all, ("OTEL_EXPORTER_OTLP_LOGS_ENDPOINT", "http://l/x")]).unwrap().url, "http://l/x");
        assert_eq!(logs(&[all, ("OTEL_LOGS_EXPORTER", "none")]), None);
        assert_eq!(logs(&[("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "http://t")]), None);
        let ours = Config { otlp_endpoint: Some("http://ours:1".to_owned()), ..Config::default() };
        let off = [("OTEL_LOGS_EXPORTER", "none")];
        assert_eq!(with(&off, |variables| variables.collector(Signal::Logs, &ours, &mut Vec::new())), None);
        assert!(with(&off, |variables| variables.collector(Signal::Traces, &ours, &mut Vec::new())).is_some());
    }

    #[test]
    fn which_traces_are_exported_is_ours_to_say_first() {
        let sampler = |ratio: Option<f64>, variables: &[(&str, &str)]| {
            let config =
                Config { otlp_endpoint: Some("http://c".to_owned()), sample_ratio: ratio, ..Config::default() };
            let export = export(variables, &config).unwrap();
            (format!("{:?}", export.sampler), export.ignored.len())
        };
        let (name, ratio) = ("OTEL_TRACES_SAMPLER", ("OTEL_TRACES_SAMPLER_ARG", "0.25"));
        for (found, expected) in [
            (sampler(None, &[]), "ParentBased(AlwaysOn)"),
            (sampler(None, &[(name, "always_off\n")]), "AlwaysOff"),
            (sampler(None, &[(name, "traceidratio"), ratio]), "TraceIdRatioBased(0.25)"),
            (sampler(None, &[(name, "parentbased_traceidratio"), ratio]), "ParentBased(TraceIdRatioBased(0.25))"),
            (sampler(Some(0.5), &[(name, "always_off")]), "ParentBased(TraceIdRatioBased(0.5))"),
        ] {
            assert_eq!(found, (expected.to_owned(), 0));
        }
        assert_eq!(sampler(None, &[(name, "sometimes")]).1, 1);
    }

    #[test]
    fn the_process_is_named_by_the_variables_where_they_do() {
        let of = |variables: &[(&str, &str)], name: &'static str| {
            let resource = with(variables, |variables| variables.resource("berth-node", "node-1:7400"));
            resource.get(&name.into()).map(|value| value.to_string())
        };
        let listed = ("OTEL_RESOURCE_ATTRIBUTES", "service.name=listed, team=a%20b,service.instance.id=mine\n");
        for (variables, name, value) in [
            (&[][..], "service.name", "berth-node"),
            (&[], "service.instance.id", "node-1:7400"),
            (&[listed], "service.name", "listed"),
            (&[listed], "service.instance.id", "mine"),
            (&[listed], "team", "a b"),
            (&[listed, ("OTEL_SERVICE_NAME", "named")], "service.name", "named"),
        ] {
            assert_eq!(of(variables, name).as_deref(), Some(value), "{variables:?}");
        }
    }

    #[test]
    fn variables_that_cannot_work_are_named() {
        const ENDPOINT: (&str, &str) = ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://c:4318");
        for (variable, part) in [
            (("OTEL_EXPORTER_OTLP_TIMEOUT", "10s"), "TIMEOUT"),
            (("OTEL_EXPORTER_OTLP_TIMEOUT", "0"), "TIMEOUT"),
            (("OTEL_TRACES_SAMPLER_ARG", "0.1"), "SAMPLER_ARG"),
            (("OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE", "a.crt"), "CLIENT_CERTIFICATE"),
            (("OTEL_EXPORTER_OTLP_PROTOCOL", "GRPC"), "port 4318"),
        ] {
            let Traces { collector, ignored, .. } = export(&[ENDPOINT, variable], &Config::default()).unwrap();
            assert!(ignored.len() == 1 && ignored[0].contains(part), "{ignored:?}");
            assert_eq!(collector.timeout, EXPORT_TIMEOUT);
        }
        assert!(export(&[ENDPOINT, ("OTEL_TRACES_EXPORTER", "None")], &Config::default()).is_none());
    }
}
