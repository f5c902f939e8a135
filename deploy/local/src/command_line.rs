//! The command line of `berth`: its subcommands, the variables that stand in for their options, and shell completions.

use std::path::{Path, PathBuf};

use berth_shared::process::config;
use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{ArgMatches, CommandFactory, FromArgMatches, Parser, Subcommand};
use clap_complete::Shell;

use crate::arguments::Arguments;
use crate::nearby::{self, Addresses, Found};
use crate::typescript::{deploy, history, project, testing};
use crate::{
    archive, calls, entities, init, k6, nodes, output, overview, penalties, recover, secure, split, status, types,
    undelete,
};

/// The subcommands that call the REST API. All others with `--token-file` call an admin port.
const PUBLIC: [&str; 6] = ["call", "get", "history", "find", "types", "k6"];

/// Runs a Berth cluster in one process: some nodes and a gateway.
#[derive(Clone, Debug, Parser)]
#[command(name = "berth", version, args_conflicts_with_subcommands = true, help_template = overview::help_template())]
pub(crate) struct CommandLine {
    #[command(subcommand)]
    pub(crate) command: Option<Command>,
    #[command(flatten)]
    pub(crate) cluster: Arguments,
    /// The project's cluster, if the subcommand would call it and it does not serve.
    #[arg(skip)]
    pub(crate) absent: Option<Found>,
}

/// Subcommands. Without one, the program runs a cluster.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum Command {
    Init(init::Arguments),
    Check(project::CheckArguments),
    Test(testing::Arguments),
    Deploy(Box<deploy::Arguments>),
    Deployments(history::ListArguments),
    Rollback(history::RollbackArguments),
    #[command(flatten)]
    Entities(entities::Command),
    Undelete(undelete::Arguments),
    Types(types::Arguments),
    K6(k6::Arguments),
    Status(status::Arguments),
    Runbook(crate::runbook::Arguments),
    Logs(crate::logs::Arguments),
    Node(nodes::command::Arguments),
    Split(split::Arguments),
    Calls(calls::Arguments),
    Penalties(penalties::Arguments),
    Recover(recover::Arguments),
    Secure(secure::Arguments),
    Secrets(secure::kubernetes::Arguments),
    Restore(archive::RestoreArguments),
    Verify(archive::VerifyArguments),
    Choose(archive::ChooseArguments),
    Rehearse(Box<crate::rehearse::Arguments>),
    /// Prints a script that completes commands and options, as in `source <(berth completions bash)`.
    Completions {
        shell: Shell,
    },
}

impl CommandLine {
    pub(crate) fn of_process() -> Result<Self, clap::Error> {
        let found = std::env::current_dir().ok().and_then(|folder| nearby::find(&folder));
        let cluster = found.as_ref().filter(|found| found.is_serving).map(|found| &found.addresses);
        let matches = Self::command().mut_subcommands(|command| with_defaults(command, cluster)).try_get_matches()?;
        check_paths(&matches).map_err(|error| clap::Error::raw(ErrorKind::ValueValidation, format!("{error}\n")))?;

        let absent = found.filter(|found| !found.is_serving && calls_unnamed_cluster(&matches));
        Ok(Self { absent, ..Self::from_arg_matches(&matches)? })
    }

    /// The configuration file of the program's kinds.
    pub(crate) fn config(&self) -> Option<&Path> {
        match &self.command {
            Some(Command::Rehearse(arguments)) => arguments.common.config.as_deref(),
            _ => self.cluster.config.as_deref(),
        }
    }
}

/// Takes the defaults of a subcommand's connection from the environment, and else from the project's running `cluster`. A
/// credential for one port never goes to the other.
fn with_defaults(command: clap::Command, cluster: Option<&Addresses>) -> clap::Command {
    let [url, token_file, admin_url, admin_token_file, ca_file] = config::CLIENT_VARIABLES;
    let (url, token_file, address) = match PUBLIC.contains(&command.get_name()) {
        true => (url, token_file, cluster.map(|cluster| &cluster.url)),
        false => (admin_url, admin_token_file, cluster.map(|cluster| &cluster.admin_url)),
    };
    command.mut_subcommands(|command| with_defaults(command, cluster)).mut_args(|option| {
        let (variable, otherwise) = match option.get_id().as_str() {
            "address" => (url, address.cloned()),
            "token_file" => (token_file, None),
            "ca_file" => (ca_file, None),
            _ => return option,
        };
        let help = format!("{} [variable: {variable}]", option.get_help().map_or_default(ToString::to_string));
        match value_of(variable).or(otherwise) {
            Some(value) => option.help(help).default_value(&*value.leak()),
            None => option.help(help),
        }
    })
}

/// True if the subcommand calls a cluster, and neither `--url` nor its variable says which.
fn calls_unnamed_cluster(matches: &ArgMatches) -> bool {
    let Some((name, options)) = matches.subcommand() else { return false };
    let has = |id: &str| options.try_contains_id(id).unwrap_or(false);
    let is_offline = match name {
        "types" | "k6" => has("folder"),
        "deploy" => has("out"),
        _ => !has("address"),
    };
    let [url, _, admin_url, ..] = config::CLIENT_VARIABLES;
    let variable = if PUBLIC.contains(&name) { url } else { admin_url };
    !is_offline && options.value_source("address") == Some(ValueSource::DefaultValue) && value_of(variable).is_none()
}

/// An empty variable counts as unset.
fn value_of(variable: &str) -> Option<String> {
    std::env::var(variable).ok().map(|value| value.trim().to_owned()).filter(|value| !value.is_empty())
}

/// Checks every option that is a path, also in subcommands.
fn check_paths(matches: &ArgMatches) -> Result<(), config::Error> {
    for id in matches.ids() {
        let mut paths = matches.try_get_many::<PathBuf>(id.as_str()).ok().flatten().into_iter().flatten();
        paths.try_for_each(|path| config::path(&id.as_str().replace('_', "-"), path))?;
    }
    matches.subcommand().map_or(Ok(()), |(_, matches)| check_paths(matches))
}

/// Prints the completions under the name by which the program was started, since users' programs have the same commands.
pub(crate) fn print_completions(shell: Shell) -> anyhow::Result<()> {
    let program = std::env::args_os().next().map_or_default(PathBuf::from);
    let name = program.file_name().map_or("berth".into(), |name| name.to_string_lossy());
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut CommandLine::command(), name, &mut script);
    output::write(&String::from_utf8_lossy(&script)).map(drop)
}

#[cfg(test)]
mod tests {
    use berth_node::config::ShardConfig;

    use super::*;

    #[test]
    fn a_typo_is_named_with_the_nearest_word() {
        for (typo, right) in [("stauts", "'status'"), ("--ephemerl", "'--ephemeral'")] {
            let error = CommandLine::try_parse_from(["berth", typo]).unwrap_err().to_string();
            assert!(error.contains(typo) && error.contains(right), "{error}");
        }
    }

    #[test]
    fn the_command_line_is_consistent_and_its_defaults_are_allowed() {
        CommandLine::command().debug_assert();
        let arguments = CommandLine::parse_from(["berth"]).cluster;
        assert_eq!((arguments.nodes, arguments.gateway_port, arguments.admin_port), (None, 8080, 8090));
        assert_eq!(ShardConfig::default().resident_bytes_max.to_string(), "256MiB", "as --help says");
    }

    #[test]
    fn values_that_are_not_allowed_are_refused_with_what_is() {
        for (values, parts) in [
            (&["--nodes", "0"][..], &["--nodes", "1..=64"][..]),
            (&["--shards", "0"], &["--shards", "1..=16384"]),
            (&["--cors-origin", "localhost:3000"], &["--cors-origin", "http://localhost:3000"]),
            (&["--cors-origin", "http://a:99999"], &["--cors-origin", "http://localhost:3000"]),
            (&["--resident-cap", "5"], &["--resident-cap", "64MiB"]),
            (&["--resident-cap", "1KiB"], &["--resident-cap", "1KiB is not allowed", "1MiB to 1TiB"]),
            (&["--log", "info,="], &["--log", "info,berth_node=debug"]),
            (&["--gateway-port", "65536"], &["--gateway-port", "0..=65535"]),
            (&["--listen", "0.0.0.0:8080"], &["--listen", "without a port"]),
            (&["--fixture", "--data", "x"], &["--fixture", "--data"]),
            (&["--fixture", "--nodes", "3"], &["--fixture", "--nodes"]),
            (&["--data", "x", "--ephemeral"], &["--data", "--ephemeral"]),
            (&["status", "--url", "here"], &["--url", "here is not host:port"]),
            (&["node", "kill"], &["--owner-of", "NODE"]),
            (&["node", "kill", "2", "--owner-of", "cart/a"], &["--owner-of", "cannot be used with"]),
            (&["node", "start", "node-0"], &["node-2", "1 to 64"]),
            (&["split"], &["--to"]),
            (&["split", "--to", "12", "--wait"], &["--confirm"]),
            (&["recover"], &["--url"]),
            (&["secure", "dir", "--nodes", "a:1", "--gateways", "b"], &["--gateways", "addresses such as"]),
            (&["secure", "dir", "--nodes", "a:70000", "--gateways", "b:1"], &["--nodes", "from 1 to 65445"]),
            (&["secure", "dir", "--nodes", "0.0.0.0:1", "--gateways", "b:1"], &["--nodes", "other machines reach"]),
            (&["recover", "--url", "a:1", "--shard", "x"], &["--shard", "system"]),
            (&["--nodes", "3", "status"], &["--nodes", "status"]),
        ] {
            let error = CommandLine::try_parse_from(["berth"].iter().chain(values)).unwrap_err().to_string();
            assert!(parts.iter().all(|part| error.contains(part)), "{error}");
        }
    }
}
