//! The settings of the nodes and the gateway, from the file of `--config` and the command line. Nothing is started here.

use std::path::Path;

use anyhow::{Context, bail};
use berth_node::config::IndexConfig;
use berth_shared::process::config::{self, Validate};
use berth_shared::process::embedding::TEXT_NAME;
use serde::{Deserialize, Serialize};
use toml_edit::DocumentMut;

use crate::arguments::Arguments;
use crate::listen::Listen;

/// Keys that the file may not set, each with what to do instead.
const RESERVED: &[(&str, &str)] = &[
    ("node.data_dir", "use --data"),
    ("node.listen", "use --node-port"),
    ("node.advertise", "use --node-port"),
    ("node.admin_listen", "use --node-port"),
    ("node.cluster.seeds", "use --nodes"),
    ("node.cluster.expect", "use --nodes"),
    ("node.telemetry", "use --log and the OTEL_ variables"),
    ("node.app", "use [app] at the top level"),
    ("node.peer", SEPARATE_ONLY),
    ("node.dns_servers", SEPARATE_ONLY),
    ("node.consensus_threads", SEPARATE_ONLY),
    ("node.cluster.leave_on_sigterm", SEPARATE_ONLY),
    ("gateway.listen", "use --listen and --gateway-port"),
    ("gateway.admin_listen", "use --listen and --admin-port"),
    ("gateway.nodes", "use --nodes"),
    ("gateway.telemetry", "use --log and the OTEL_ variables"),
    ("gateway.peer", SEPARATE_ONLY),
    ("gateway.dns_servers", SEPARATE_ONLY),
    ("gateway.cluster_id", SEPARATE_ONLY),
    ("gateway.leave_delay", SEPARATE_ONLY),
];
const SEPARATE_ONLY: &str = "it applies only to berth-node and berth-gateway, so remove it";

/// The content of the file. Addresses are filled in when the cluster starts.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Settings {
    /// The same for all nodes.
    pub(crate) node: berth_node::config::Config,
    pub(crate) gateway: berth_gateway::Config,
    app: config::AppTable,
}

impl Settings {
    /// Reads the file, if there is one, and adds the options. A setting that both give is an error.
    pub(crate) fn load(arguments: &Arguments, indexes: Vec<IndexConfig>) -> anyhow::Result<Self> {
        let Some(path) = &arguments.config else { return Self::parse("", "", arguments, indexes) };
        let text = read(path).with_context(|| format!("cannot read the configuration file {}", path.display()))?;
        Self::parse(&path.display().to_string(), &text, arguments, indexes)
    }

    /// The feed and MCP have all kinds, and the indexes are `indexes`, unless the file sets them.
    pub(crate) fn parse(
        name: &str,
        text: &str,
        arguments: &Arguments,
        indexes: Vec<IndexConfig>,
    ) -> anyhow::Result<Self> {
        // The loader below reports syntax errors, without quoting lines that may hold secrets.
        let document = text.parse::<DocumentMut>().unwrap_or_default();
        check_keys(name, &document, arguments)?;
        let mut settings = config::load_from::<Self>(Some((name, text)), config::PREFIX, [])?;
        if !has(&document, "gateway.mcp.kinds") {
            settings.gateway.mcp.kinds = vec!["*".to_owned()];
        }
        let node = &mut settings.node;
        if !has(&document, "node.feed.kinds") {
            node.feed.kinds = vec!["*".to_owned()];
        }
        node.scripts.enabled |= arguments.scripts;
        node.scripts.enabled |= arguments.kinds.is_some();
        // Kinds that are deployed by hand are checked as in production.
        if arguments.kinds.is_some() || !node.scripts.enabled {
            node.scripts.development |= !has(&document, "node.scripts.development");
        }
        // The example kinds give way to deployments, and their indexes would wait for them.
        if !has(&document, "node.indexes") && !node.scripts.enabled {
            node.indexes = indexes;
        }
        settings.with_options(arguments)
    }

    fn with_options(mut self, arguments: &Arguments) -> anyhow::Result<Self> {
        let Self { node, gateway, .. } = &mut self;
        node.cluster.shards = arguments.shards.or(node.cluster.shards);
        node.shard.resident_bytes_max = arguments.resident_cap.unwrap_or(node.shard.resident_bytes_max);
        if let Some(url) = &arguments.archive {
            node.archive.url = Some(url.clone());
        }
        gateway.cors_origins.extend(arguments.cors_origin.iter().cloned());
        gateway.allowed_hosts.extend(arguments.allowed_host.iter().cloned());
        // A developer's settings may give anonymous callers roles, so ports with credentials are checked too.
        gateway.allowed_hosts.push("localhost".to_owned());
        gateway.allowed_hosts.extend(Listen(arguments.listen).host());
        self.validate()?;
        Ok(self)
    }
}

impl Validate for Settings {
    fn validate(&self) -> Result<(), config::Error> {
        config::nested("node", &self.node)?;
        config::nested("gateway", &self.gateway)
    }
}

fn read(path: &Path) -> anyhow::Result<String> {
    #[expect(clippy::disallowed_methods, reason = "read at the start, before there is anything to simulate")]
    let bytes = std::fs::read(path)?;
    Ok(berth_shared::process::text::decode(&bytes)?.into_owned())
}

fn has(document: &DocumentMut, key: &str) -> bool {
    key.split('.').try_fold(document.as_item(), |item, part| item.get(part)).is_some()
}

/// Indexes of the example kinds, which the manual's queries use.
pub(crate) fn example_indexes() -> Vec<IndexConfig> {
    let names = |fields: &[&str]| fields.iter().map(|field| (*field).to_owned()).collect();
    let index = |kind: &str, on, with| IndexConfig { kind: kind.to_owned(), on: names(on), with: names(with) };
    vec![
        index("cart", &["status", "@updated"], &["totalCents"]),
        index("cart", &["status", "totalCents"], &[]),
        index("account", &["balanceCents"], &["open"]),
    ]
}

/// What to do about a reserved key in a program that starts the cluster itself, and so has no options.
fn remedy_for_builder(key: &str) -> &'static str {
    match key {
        "node.data_dir" => "call the builder's method data",
        "node.cluster.seeds" | "node.cluster.expect" | "gateway.nodes" => "call the builder's method nodes",
        "gateway.listen" | "gateway.admin_listen" => "call the builder's method ports, or start a Gateway of your own",
        _ => "remove it",
    }
}

/// Refuses keys that would have no effect: those outside the three tables, reserved ones, and those that an option also sets.
fn check_keys(name: &str, document: &DocumentMut, arguments: &Arguments) -> anyhow::Result<()> {
    if let Some((key, _)) = document.iter().find(|(key, _)| !["node", "gateway", "app"].contains(key)) {
        if name == TEXT_NAME && ["nodes", "data", "ports"].contains(&key) {
            bail!("{name} sets {key}, which is no setting; call the builder's method {key}");
        }
        bail!(
            "{name} has {key} at the top level, where only the tables node, gateway and app are allowed; for example, [shard] of \
             config/node.toml becomes [node.shard]"
        );
    }
    let has = |key: &str| has(document, key);
    if let Some((key, remedy)) = RESERVED.iter().find(|(key, _)| has(key)) {
        let remedy = if name == TEXT_NAME { remedy_for_builder(key) } else { remedy };
        bail!("{name} sets {key}, which a one-process cluster does not take from a file; {remedy}");
    }
    for (is_given, option, key) in [
        (arguments.shards.is_some(), "--shards", "node.cluster.shards"),
        (arguments.resident_cap.is_some(), "--resident-cap", "node.shard.resident_bytes_max"),
        (arguments.kinds.is_some(), "--kinds", "node.scripts.enabled"),
        (arguments.scripts, "--scripts", "node.scripts.enabled"),
        (!arguments.cors_origin.is_empty(), "--cors-origin", "gateway.cors_origins"),
        (!arguments.allowed_host.is_empty(), "--allowed-host", "gateway.allowed_hosts"),
    ] {
        if is_given && has(key) {
            bail!("{option} conflicts with {key} in {name}; remove one of them");
        }
    }
    if arguments.fixture && has("node.archive") {
        bail!("--fixture conflicts with [node.archive] in {name}, because a moved clock would make backups expire");
    }
    if arguments.archive.is_some() && has("node.archive") {
        bail!("--archive conflicts with [node.archive] in {name}; replace the option with url in that table");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use berth_shared::process::cause::in_one_line;
    use clap::Parser;

    use super::*;

    fn parse(text: &str, options: &[&str]) -> Result<Settings, String> {
        let arguments = Arguments::parse_from(["berth"].iter().chain(options));
        Settings::parse("my.toml", text, &arguments, example_indexes()).map_err(|error| in_one_line(&*error))
    }

    #[test]
    fn file_and_options_are_combined() {
        let text = "[node.cluster]\nreplicas = 1\n[gateway]\nstreams_max = 7";
        let options = ["--shards", "5", "--cors-origin", "http://a", "--cors-origin", "*", "--resident-cap", "2MiB"];
        let Settings { node, gateway, .. } = parse(text, &options).unwrap();
        assert_eq!((node.cluster.replicas, node.cluster.shards, gateway.streams_max), (1, Some(5), 7));
        assert_eq!(node.shard.resident_bytes_max.to_string(), "2MiB");
        assert_eq!(gateway.cors_origins, ["http://a", "*"]);
        assert_eq!(parse("node.cluster.shards = 9", &[]).unwrap().node.cluster.shards, Some(9));
    }

    #[test]
    fn feed_and_indexes_are_on_unless_the_file_sets_them() {
        let derived =
            |text| parse(text, &[]).map(|Settings { node, .. }| (node.feed.kinds, node.indexes.len())).unwrap();
        let (all, examples) = (vec!["*".to_owned()], example_indexes().len());
        assert_eq!(derived("node.feed.keep = '2h'"), (all.clone(), examples));
        assert_eq!(derived("node.scripts.enabled = true"), (all.clone(), 0));
        assert_eq!(derived("[[node.indexes]]\nkind = 'counter'\non = ['value']"), (all, 1));
        assert_eq!(derived("node.feed.kinds = []\nnode.indexes = []"), (Vec::new(), 0));
    }

    #[test]
    fn mistakes_name_the_file_the_key_and_the_remedy() {
        for (text, options, parts) in [
            ("[cluster]\nshards = 2", &[][..], &["has cluster at the top level", "[node.shard]"][..]),
            ("node.cluster.shard = 2", &[], &["node.cluster.shard is not", "shards"]),
            ("node.cluster.shards = 0", &[], &["node.cluster.shards: 0", "1 to 16384"]),
            ("node = 3", &[], &["node: 3"]),
            ("[gateway]\nstream_secret = hidden", &[], &["not valid TOML"]),
            ("gateway = { listen = \"0.0.0.0:80\" }", &[], &["gateway.listen", "--gateway-port"]),
            ("[node.cluster]\nshards = 2", &["--shards", "2"], &["--shards conflicts with node.cluster.shards"]),
            ("gateway.cors_origins = []", &["--cors-origin", "*"], &["--cors-origin conflicts"]),
            ("node.shard.resident_bytes_max = \"2MiB\"", &["--resident-cap", "3MiB"], &["--resident-cap conflicts"]),
            ("node.scripts.enabled = false", &["--kinds", "a"], &["--kinds conflicts with node.scripts.enabled"]),
            ("[node.archive]", &["--fixture"], &["--fixture conflicts with [node.archive]"]),
            ("[node.archive]", &["--archive", "a"], &["--archive conflicts", "url in that table"]),
        ] {
            let error = parse(text, options).unwrap_err();
            assert!(error.contains("my.toml") && parts.iter().all(|part| error.contains(part)), "{text}: {error}");
            assert!(!error.contains("hidden"), "{error}");
        }
    }

    #[test]
    fn every_reserved_key_is_a_setting() {
        let defaults = serde_json::to_value(Settings::default()).unwrap();
        for (key, _) in RESERVED {
            assert!(defaults.pointer(&format!("/{}", key.replace('.', "/"))).is_some(), "{key}");
        }
    }
}
