//! Names the standard variables of OpenTelemetry that are set but have no effect. Pure. Other names that begin with
//! `OTEL_` are left alone, because Kubernetes and the SDKs of other languages set many.

use super::Config;
use super::variables::{OWN_ENDPOINT, Signal, Variables};

/// Variables that Berth never follows, without `OTEL_`, by the reason.
const UNSUPPORTED: [(&str, &[&str]); 6] = [
    ("telemetry.filter sets the level of the log", &["LOG_LEVEL"]),
    ("OTEL_EXPORTER_OTLP_TIMEOUT limits each export", &["BSP_EXPORT_TIMEOUT", "BLRP_EXPORT_TIMEOUT"]),
    (
        "the collector is shown no certificate",
        &["EXPORTER_OTLP_CLIENT_KEY", "EXPORTER_OTLP_TRACES_CLIENT_KEY", "EXPORTER_OTLP_LOGS_CLIENT_KEY"],
    ),
    (
        "metrics are scraped from /metrics on the admin port",
        &[
            "METRIC_EXPORT_INTERVAL",
            "METRIC_EXPORT_TIMEOUT",
            "METRICS_EXEMPLAR_FILTER",
            "EXPORTER_PROMETHEUS_HOST",
            "EXPORTER_PROMETHEUS_PORT",
            "EXPORTER_OTLP_METRICS_ENDPOINT",
            "EXPORTER_OTLP_METRICS_PROTOCOL",
            "EXPORTER_OTLP_METRICS_HEADERS",
            "EXPORTER_OTLP_METRICS_TIMEOUT",
            "EXPORTER_OTLP_METRICS_COMPRESSION",
            "EXPORTER_OTLP_METRICS_INSECURE",
            "EXPORTER_OTLP_METRICS_CERTIFICATE",
            "EXPORTER_OTLP_METRICS_CLIENT_KEY",
            "EXPORTER_OTLP_METRICS_CLIENT_CERTIFICATE",
            "EXPORTER_OTLP_METRICS_TEMPORALITY_PREFERENCE",
            "EXPORTER_OTLP_METRICS_DEFAULT_HISTOGRAM_AGGREGATION",
        ],
    ),
    (
        "a collector's processor can apply that limit",
        &[
            "ATTRIBUTE_COUNT_LIMIT",
            "ATTRIBUTE_VALUE_LENGTH_LIMIT",
            "SPAN_ATTRIBUTE_VALUE_LENGTH_LIMIT",
            "EVENT_ATTRIBUTE_COUNT_LIMIT",
            "LINK_ATTRIBUTE_COUNT_LIMIT",
            "LOGRECORD_ATTRIBUTE_COUNT_LIMIT",
            "LOGRECORD_ATTRIBUTE_VALUE_LENGTH_LIMIT",
        ],
    ),
    (
        "Berth does not support it",
        &[
            "CONFIG_FILE",
            "EXPERIMENTAL_CONFIG_FILE",
            "ENTITIES",
            "SEMCONV_STABILITY_OPT_IN",
            "INSTRUMENTATION_HTTP_KNOWN_METHODS",
            "EXPORTER_ZIPKIN_ENDPOINT",
            "EXPORTER_ZIPKIN_TIMEOUT",
        ],
    ),
];
/// Variables with a list of choices, and the choices that Berth has.
const CHOICES: [(&str, &[&str]); 6] = [
    ("TRACES_EXPORTER", &["otlp", "none"]),
    ("LOGS_EXPORTER", &["otlp", "none"]),
    ("METRICS_EXPORTER", &["prometheus", "none"]),
    ("PROPAGATORS", &["tracecontext"]),
    ("SDK_DISABLED", &["true", "false"]),
    ("EXPORTER_OTLP_INSECURE", &["true", "false"]),
];
/// The SDK reads these, and silently skips one that is no number.
const NUMBERS: [&str; 9] = [
    "BSP_SCHEDULE_DELAY",
    "BSP_MAX_QUEUE_SIZE",
    "BSP_MAX_EXPORT_BATCH_SIZE",
    "BLRP_SCHEDULE_DELAY",
    "BLRP_MAX_QUEUE_SIZE",
    "BLRP_MAX_EXPORT_BATCH_SIZE",
    "SPAN_ATTRIBUTE_COUNT_LIMIT",
    "SPAN_EVENT_COUNT_LIMIT",
    "SPAN_LINK_COUNT_LIMIT",
];
/// `telemetry.otlp_endpoint` takes precedence over these.
const ADDRESSES: [&str; 7] = [
    "TRACES_EXPORTER",
    "EXPORTER_OTLP_ENDPOINT",
    "EXPORTER_OTLP_TRACES_ENDPOINT",
    "EXPORTER_OTLP_LOGS_ENDPOINT",
    "EXPORTER_OTLP_PROTOCOL",
    "EXPORTER_OTLP_TRACES_PROTOCOL",
    "EXPORTER_OTLP_LOGS_PROTOCOL",
];

/// Returns sentences for the log. They quote no value that could be a credential.
pub(super) fn warnings(variables: &Variables<'_>, config: &Config) -> Vec<String> {
    if variables.is_disabled() {
        return Vec::new();
    }
    let get = |name: &str| variables.get(&format!("OTEL_{name}"));
    let mut warnings = Vec::new();
    let mut ignore = |names: &[&str], reason: &str| {
        let set = names.iter().filter(|name| get(name).is_some());
        warnings.extend(set.map(|name| format!("OTEL_{name} is ignored; {reason}")));
    };

    for (reason, names) in UNSUPPORTED {
        ignore(names, reason);
    }
    for name in NUMBERS {
        if get(name).is_some_and(|value| value.parse::<usize>().is_err()) {
            ignore(&[name], "it must be a whole number");
        }
    }
    if config.otlp_endpoint.is_some() {
        ignore(&ADDRESSES, &format!("{OWN_ENDPOINT} takes precedence"));
    }
    if config.sample_ratio.is_some() {
        ignore(&["TRACES_SAMPLER", "TRACES_SAMPLER_ARG"], "telemetry.sample_ratio takes precedence");
    }
    for (signal, name) in [(Signal::Traces, "TRACES_EXPORTER"), (Signal::Logs, "LOGS_EXPORTER")] {
        let has_collector = variables.collector(signal, config, &mut Vec::new()).is_some();
        if variables.names_otlp(&format!("OTEL_{name}")) && !has_collector {
            ignore(&[name], "set OTEL_EXPORTER_OTLP_ENDPOINT too, because Berth assumes no collector");
        }
    }

    for (name, known) in CHOICES {
        let listed = get(name).unwrap_or_default().to_ascii_lowercase();
        for choice in listed.split(',').map(str::trim).filter(|choice| !choice.is_empty() && !known.contains(choice)) {
            warnings.push(format!("OTEL_{name}: {choice:?} is ignored; Berth supports {}", known.join(" and ")));
        }
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    fn warnings_for(name: &str, value: &str, config: &Config) -> Vec<String> {
        warnings(&Variables(&|asked| (asked == name).then(|| value.to_owned())), config)
    }

    #[test]
    fn variables_without_effect_get_one_warning() {
        for (name, value, count) in [
            ("OTEL_PROPAGATORS", "tracecontext, baggage", 1),
            ("OTEL_PROPAGATORS", "tracecontext", 0),
            ("OTEL_METRICS_EXPORTER", "otlp", 1),
            ("OTEL_TRACES_EXPORTER", "zipkin", 1),
            ("OTEL_LOGS_EXPORTER", "otlp", 1),
            ("OTEL_LOGS_EXPORTER", "None", 0),
            ("OTEL_BSP_SCHEDULE_DELAY", "5s", 1),
            ("OTEL_BSP_SCHEDULE_DELAY", "500", 0),
            ("OTEL_ATTRIBUTE_VALUE_LENGTH_LIMIT", "100", 1),
        ] {
            let warnings = warnings_for(name, value, &Config::default());
            assert!(
                warnings.len() == count && warnings.iter().all(|text| text.starts_with(name)),
                "{name}: {warnings:?}"
            );
        }
    }

    #[test]
    fn an_overridden_address_is_not_quoted() {
        let config = Config { otlp_endpoint: Some("http://ours".to_owned()), ..Config::default() };
        let warnings = warnings_for("OTEL_EXPORTER_OTLP_ENDPOINT", "http://user:secret@theirs", &config);
        assert_eq!(warnings, ["OTEL_EXPORTER_OTLP_ENDPOINT is ignored; telemetry.otlp_endpoint takes precedence"]);
    }
}
