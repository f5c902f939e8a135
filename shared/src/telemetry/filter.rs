//! Reads a log filter as people write it. `tracing` takes every unknown word for the name of a module, so a misspelt level would
//! turn all logs off without a word. Pure.

use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::LevelFilter;

use super::AUDIT;

/// Levels as other logging systems call them, and their names here.
const LEVELS: [(&str, &str); 12] = [
    ("all", "trace"),
    ("verbose", "debug"),
    ("information", "info"),
    ("informational", "info"),
    ("notice", "info"),
    ("warning", "warn"),
    ("err", "error"),
    ("severe", "error"),
    ("crit", "error"),
    ("critical", "error"),
    ("fatal", "error"),
    ("none", "off"),
];
/// Beginning of the names of all our modules.
const OURS: &str = "berth";
/// This library logs three lines for every request, and at `trace` its arguments and results. It is off unless a filter names it.
const MCP_LIBRARY: &str = "rmcp";
/// A filter may name these crates as modules of `berth_node`.
const NODE_CRATES: [&str; 6] = ["archive", "cluster", "entity", "raft", "shard", "transport"];
/// The same holds for these modules of `berth_node_storage`.
const STORAGE_MODULES: [&str; 5] = ["disk", "journal", "record", "replica_files", "store"];
/// The modules of `berth_gateway` itself. All others are in `berth_gateway_core`.
const GATEWAY_MODULES: [&str; 2] = ["additions", "embedded"];

/// A log filter that was understood.
#[derive(Debug)]
pub(super) struct Filter {
    pub(super) filter: EnvFilter,
    /// Set if the text may not say what its author meant.
    pub(super) warning: Option<String>,
}

impl Filter {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let written = text.split(',').map(str::trim).filter(|directive| !directive.is_empty());
        let (mut directives, mut useless) = (Vec::new(), None);
        for directive in written.map(directive) {
            match directive {
                Ok(directive) => directives.push(directive),
                Err(why) => useless = Some(why),
            }
        }
        // The rest of the filter works without it.
        if let Some(why) = useless.take_if(|_| directives.is_empty()) {
            return Err(why);
        }
        let is_level = |directive: &str| directive.parse::<LevelFilter>().is_ok();
        let covers_ours = directives.is_empty()
            || directives.iter().any(|directive| is_level(directive) || directive.starts_with(OURS));
        let is_word = |directive: &str| directive.chars().all(char::is_alphanumeric) && !directive.starts_with(OURS);
        let warning = match directives.iter().find(|directive| is_word(directive) && !is_level(directive)) {
            Some(word) => Some(format!(
                "the log filter takes {word:?} for a module, because the levels are error, warn, info, debug, trace and off"
            )),
            None if covers_ours => None,
            None => Some(format!("the log filter {text:?} has no level for Berth, so only its warnings are logged")),
        };
        let warning = useless.map(|why| format!("a part of the log filter is ignored: {why}")).or(warning);
        if !covers_ours {
            directives.push(format!("{OURS}=warn"));
        }
        let mut filter = EnvFilter::try_new(directives.join(",")).map_err(|error| error.to_string())?;
        if !directives.iter().any(|directive| directive.starts_with(MCP_LIBRARY)) {
            filter = filter.add_directive(format!("{MCP_LIBRARY}=off").parse().map_err(|_| MCP_LIBRARY)?);
        }
        // A quieter log must not end the audit log. Only a directive that names it does.
        if !directives.iter().any(|directive| directive.split('=').next() == Some(AUDIT)) {
            filter = filter.add_directive(format!("{AUDIT}=info").parse().map_err(|_| AUDIT)?);
        }
        Ok(Self { filter, warning })
    }
}

/// Rewrites one directive, `LEVEL`, `MODULE` or `MODULE=LEVEL`, in the spelling of `tracing`.
fn directive(text: &str) -> Result<String, String> {
    // Directives for spans and their fields are left to the library.
    if text.contains(['[', ']']) {
        return Ok(text.to_owned());
    }
    match text.split_once('=') {
        Some((name, value)) => Ok(format!("{}={}", module(name.trim())?, level(value.trim()))),
        None => module(level(text)),
    }
}

fn level(name: &str) -> &str {
    LEVELS.iter().find(|(other, _)| other.eq_ignore_ascii_case(name)).map_or(name, |(_, level)| level)
}

/// Our modules may be written as the programs are named, such as `berth-node`, and with dots.
fn module(name: &str) -> Result<String, String> {
    let is_ours = name.to_ascii_lowercase().starts_with(OURS);
    let path = if is_ours { name.to_ascii_lowercase().replace('-', "_").replace('.', "::") } else { name.to_owned() };
    let is_path = path.replace("::", "").chars().all(|c| c.is_alphanumeric() || "_-.".contains(c));
    if is_path { Ok(in_its_crate(path)) } else { Err(format!("{name:?} is neither a level nor a module")) }
}

/// Turns `berth_node::raft` into `berth_node_raft`, and `berth_node::journal` into `berth_node_storage::journal`.
/// Likewise, `berth_gateway::forward` becomes `berth_gateway_core::forward`.
fn in_its_crate(path: String) -> String {
    if let Some(rest) = path.strip_prefix("berth_gateway::")
        && !GATEWAY_MODULES.iter().any(|module| rest.starts_with(module))
    {
        return format!("berth_gateway_core::{rest}");
    }

    let Some(rest) = path.strip_prefix("berth_node::") else { return path };
    match rest.split("::").next() {
        Some(first) if NODE_CRATES.contains(&first) => format!("berth_node_{rest}"),
        Some(first) if STORAGE_MODULES.contains(&first) => format!("berth_node_storage::{rest}"),
        _ => path,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_mean_what_their_authors_meant() {
        for (text, meant) in [
            ("warning", "warn"),
            ("Information", "info"),
            ("verbose", "debug"),
            ("CRITICAL", "error"),
            ("none", "off"),
            ("info, berth_node = warning,", "info,berth_node=warn"),
            ("berth-node.journal=debug", "berth_node_storage::journal=debug"),
            ("berth_node::raft::campaign=debug", "berth_node_raft::campaign=debug"),
            ("berth_gateway=debug", "berth_gateway=debug"),
            ("berth_gateway::forward=debug", "berth_gateway_core::forward=debug"),
            ("berth_gateway::additions::refusal=off", "berth_gateway::additions::refusal=off"),
            ("berth_node::app=debug", "berth_node::app=debug"),
            ("info,berth[request]=debug,hyper::proto", "info,berth[request]=debug,hyper::proto"),
            ("", ""),
        ] {
            let Filter { filter, warning } = Filter::parse(text).unwrap();
            let meant = EnvFilter::try_new(meant).unwrap().add_directive("rmcp=off".parse().unwrap());
            let meant = meant.add_directive("berth::audit=info".parse().unwrap());
            assert_eq!((filter.to_string(), warning), (meant.to_string(), None), "{text}");
        }
    }

    #[test]
    fn a_filter_that_would_log_nothing_logs_a_warning() {
        for (text, part) in [("inof", "takes \"inof\" for a module"), ("level=debug", "has no level for Berth")] {
            let Filter { filter, warning } = Filter::parse(text).unwrap();
            assert!(filter.to_string().contains("berth=warn") && warning.unwrap().contains(part), "{text}");
        }
    }

    #[test]
    fn a_useless_part_is_ignored_with_a_warning() {
        for text in ["info,hyper:off", "info,berth_node::*=debug"] {
            let Filter { filter, warning } = Filter::parse(text).unwrap();
            assert!(
                filter.to_string() == "berth::audit=info,rmcp=off,info" && warning.unwrap().contains("is ignored"),
                "{text}"
            );
        }
    }

    #[test]
    fn the_mcp_library_logs_when_it_is_named() {
        assert_eq!(Filter::parse("info,rmcp=debug").unwrap().filter.to_string(), "berth::audit=info,rmcp=debug,info");
    }

    #[test]
    fn only_its_own_directive_ends_the_audit_log() {
        for (text, is_on) in [("off", true), ("error,berth=off", true), ("info,berth::audit=off", false)] {
            assert_eq!(Filter::parse(text).unwrap().filter.to_string().contains("berth::audit=info"), is_on, "{text}");
        }
    }

    #[test]
    fn wrong_separators_are_refused() {
        for text in ["info;berth_node=debug", "info berth_node=debug", "berth_node:debug", "\"info\"", "berth=loud"] {
            assert!(Filter::parse(text).is_err(), "{text}");
        }
    }
}
