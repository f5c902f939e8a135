//! The node program: command line, configuration, telemetry, and shutdown on signals.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::{Arc, mpsc};
use std::task::Poll;

use anyhow::Context;
use berth_shared::process::cause::in_one_line;
use berth_shared::process::config;
use berth_shared::process::{open_files, temporary};
use berth_shared::seam::Seams;
use berth_shared::telemetry;
use clap::{Parser, Subcommand};
use futures_util::stream::{self, BoxStream};
use serde::de::DeserializeOwned;
use tokio::signal::unix::{SignalKind, signal};

use crate::app;
use crate::config::Config;
use crate::disk::DirectoryDisk;
use crate::entity::Registry;
use crate::entity::registry;
use crate::entity::script::{Modules, Options};
use crate::penalties::watchdog;
use crate::rehearse::{self, Release, Scripts, Verdict};
use crate::running::{Running, Stop};
use crate::threads::Threads;

/// The usual stack of a program's main thread.
const MAIN_STACK_BYTES: usize = 8 << 20;
/// The environment variable with the name of the node's pod. The chart and the plain manifests set it.
const POD_VARIABLE: &str = "POD_NAME";

/// Runs a Berth node, which owns shards of entities and stores them on its disk.
#[derive(Debug, Default, Parser)]
#[command(version, args_conflicts_with_subcommands = true)]
struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    /// Configuration file in TOML; `config/node.toml` describes the keys. Default: the file named by BERTH_CONFIG, or built-in
    /// defaults. Environment variables BERTH_… override keys.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Form a cluster from exactly the nodes in `--members`. Run it on one of them if the first start hangs. It fails if one of
    /// them already belongs to a cluster.
    #[arg(long, requires = "members")]
    init: bool,
    /// Peer addresses, separated by commas, such as node-1:7400,node-2:7400,node-3:7400.
    #[arg(long, requires = "init", value_delimiter = ',', value_name = "ADDRESSES")]
    members: Option<Vec<String>>,
}

/// Subcommands. Without one, the program runs a node.
#[derive(Debug, Subcommand)]
enum Command {
    Rehearse(rehearse::Arguments),
}

/// Runs a node until it is told to stop. SIGTERM drains it first, or only hands over the shards that it owns if
/// `cluster.leave_on_sigterm` is off. Ctrl-C waits only for running calls, and a second signal stops it at once. This is the whole `main` of a program with its own kinds.
/// With the subcommand `rehearse`, it checks the kinds against a copy of a cluster's data instead.
///
/// ```no_run
/// # use berth_node::entity::Registry;
/// # use berth_node::entity::kinds::Counter;
/// fn main() -> std::process::ExitCode {
///     berth_node::main_with(|| Registry::new().add(Counter))
/// }
/// ```
///
/// An error, such as an invalid kind, is printed as one line on standard error, and the exit code reports the failure.
/// A subscriber of `tracing` that the program has installed is kept. Below `#[tokio::main]`, this blocks the calling thread; to run
/// other code beside the node, start a [`Node`](crate::Node) instead.
pub fn main_with(kinds: impl FnOnce() -> Result<Registry, registry::Error>) -> ExitCode {
    parse_and_run(Box::new(|_| Ok(kinds()?)))
}

/// Like [`main_with`], and passes the table `[app]` of the configuration to `kinds`, as the program's own type. A variable such as
/// `BERTH_APP__PAYMENT_SECONDS` overrides a key. Settings that do not fit the type stop the node, with the key in the message.
///
/// ```no_run
/// # use berth_node::entity::Registry;
/// # fn kinds_of_the_shop(_: u64) -> Result<Registry, berth_node::entity::registry::Error> { Ok(Registry::new()) }
/// #[derive(serde::Deserialize)]
/// #[serde(deny_unknown_fields)]
/// struct Settings {
///     payment_seconds: u64,
/// }
///
/// fn main() -> std::process::ExitCode {
///     berth_node::main_with_settings(|settings: Settings| kinds_of_the_shop(settings.payment_seconds))
/// }
/// ```
pub fn main_with_settings<S: DeserializeOwned>(kinds: impl FnOnce(S) -> Result<Registry, registry::Error>) -> ExitCode {
    parse_and_run(Box::new(|file| Ok(kinds(config::load_app(file, config::PREFIX)?)?)))
}

/// Runs the subcommand `rehearse` for a program with these kinds and settings. With `modules`, it rehearses their deployment.
pub fn run_rehearsal(
    arguments: &rehearse::Arguments,
    program: anyhow::Result<(Registry, Config)>,
    modules: Option<Modules>,
) -> Verdict {
    let prepare = |(kinds, config): (Registry, Config)| {
        let seams = Seams::system_with_dns(config.dns_servers());
        Ok((release(kinds, config, modules)?, seams))
    };
    match program.and_then(prepare) {
        Ok((release, seams)) => rehearse::run(arguments, &release, &seams),
        Err(error) => Verdict::cannot_start(&*error),
    }
}

fn release(kinds: Registry, mut config: Config, modules: Option<Modules>) -> anyhow::Result<Release> {
    config.scripts.enabled |= modules.is_some();
    let program = app::declare(&config, kinds, telemetry::Tracing::OFF)?;
    let options = Options { time_max: config.scripts.time_max.0, workers: rehearse::THREADS_MAX, ..Options::default() };
    let host = || crate::scripts_host(options).ok_or(app::Error::NoEngine);
    let scripts = modules.map(|modules| anyhow::Ok(Scripts { modules, host: host()?, previous_host: host()? }));
    let archive = rehearse::Archive {
        from: config.archive.url,
        at: None,
        key_file: config.archive.key_file,
        old_key_file: config.archive.old_key_files,
        read_unencrypted: config.archive.read_unencrypted,
    };
    let (kinds, indexes) = (Registry::clone(&program.own().registry), program.indexes().to_vec());
    Ok(Release { kinds, indexes, scripts: scripts.transpose()?, archive })
}

/// Builds the program's kinds from the configuration file, if there is one. It is boxed, because everything behind a generic
/// function would be compiled again in each user's crate, after every edit.
pub type Kinds<'a> = Box<dyn FnOnce(Option<&Path>) -> anyhow::Result<Registry> + 'a>;

/// Runs the `main` of a program, which starts runtimes of its own. Tokio forbids that below `#[tokio::main]`, so `main` gets another
/// thread there. `kinds` need not be `Send`, and is called on this one.
#[expect(clippy::disallowed_methods, reason = "there are no seams yet")]
pub fn outside_runtime(kinds: Kinds<'_>, main: Box<dyn FnOnce(Kinds<'_>) -> ExitCode + Send + '_>) -> ExitCode {
    if tokio::runtime::Handle::try_current().is_err() {
        return main(kinds);
    }

    let ((ask, asked), (answer, answered)) = (mpsc::channel(), mpsc::channel());
    let ask_for_kinds = move |file: Option<&Path>| -> anyhow::Result<Registry> {
        ask.send(file.map(Path::to_owned))?;
        answered.recv()?
    };
    std::thread::scope(move |scope| {
        let thread = std::thread::Builder::new().stack_size(MAIN_STACK_BYTES);
        let thread = thread.spawn_scoped(scope, move || main(Box::new(ask_for_kinds))).expect("cannot start a thread");
        if let Ok(file) = asked.recv() {
            drop(answer.send(kinds(file.as_deref())));
        }
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

fn parse_and_run(kinds: Kinds<'_>) -> ExitCode {
    outside_runtime(kinds, Box::new(run_command))
}

fn run_command(kinds: Kinds<'_>) -> ExitCode {
    if let Some(code) = rehearse::export_if_asked() {
        return code;
    }
    let arguments = Arguments::parse();
    if let Some(Command::Rehearse(arguments)) = &arguments.command {
        let file = arguments.config.clone().or_else(|| config::file_from_environment(config::PREFIX));
        let with_config = |kinds| Ok((kinds, config::load(file.as_deref(), config::PREFIX)?));
        return run_rehearsal(arguments, kinds(file.as_deref()).and_then(with_config), None).into();
    }
    // Before the program's own code, so that a handler which that installs for its own faults comes first.
    watchdog::install_crash_handler();
    match run(&arguments, kinds) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            telemetry::print_last_line(&format!("berth-node: {}", in_one_line(&*error)));
            ExitCode::FAILURE
        }
    }
}

/// `kinds` gets the configuration file, if there is one.
fn run(arguments: &Arguments, kinds: impl FnOnce(Option<&Path>) -> anyhow::Result<Registry>) -> anyhow::Result<()> {
    let file = arguments.config.clone().or_else(|| config::file_from_environment(config::PREFIX));
    let registry = kinds(file.as_deref())?;
    let pod = std::env::var(POD_VARIABLE).ok().filter(|name| config::machine(POD_VARIABLE, Some(name)).is_ok());
    let mut config = Config { owns_process: true, pod, ..config::load(file.as_deref(), config::PREFIX)? };
    if let Some(members) = &arguments.members {
        members.iter().try_for_each(|member| config::address("--members", member, 1))?;
        config.cluster.init = Some(members.clone());
    }
    anyhow::ensure!(!berth_node_crash::panics_abort(), crate::error::Error::PanicsAbort);
    let threads = Threads::start(config.consensus_threads).context("cannot start threads")?;
    let seams = threads.seams(Seams::system_with_dns(config.dns_servers()));
    threads.run(serve(config, file, registry, seams))
}

/// Environment variable of `data_dir`.
const DATA_DIR_VARIABLE: &str = "BERTH_DATA_DIR";

/// Returns the data directory. A line end after the variable's value is ignored. Earlier releases took it as part of the name,
/// so a directory with that name is used if it exists: without its data, the node would start as a new one.
fn data_dir(configured: &Path, variable: Option<OsString>) -> PathBuf {
    let whole = variable.map(PathBuf::from).filter(|whole| *whole != *configured && whole.is_dir());
    let Some(whole) = whole else { return configured.to_owned() };
    tracing::warn!(
        "{DATA_DIR_VARIABLE} ends with a line end, and the data is in a folder with that name, {whole:?}, which is used; to have it \
         in {configured:?}, stop the node and rename the folder"
    );
    whole
}

async fn serve(mut config: Config, file: Option<PathBuf>, registry: Registry, seams: Seams) -> anyhow::Result<()> {
    let telemetry = telemetry::init(&config.telemetry, "berth-node", config.address(), &seams).await?;
    open_files::raise();
    // A `berth verify` that was killed with this container has left its copy on the node's disk.
    temporary::remove_abandoned_copies();
    config.data_dir = data_dir(&config.data_dir, std::env::var_os(DATA_DIR_VARIABLE));
    let disk = Arc::new(DirectoryDisk::open(&config.data_dir)?);
    // Registered before the start, so that a signal during the start is not lost.
    let (signals, spawner) = (signals()?, seams.spawner);

    let running = Running::start((config, file), registry, disk, seams, telemetry.tracing()).await?;
    running.follow(signals).await;
    let ended = running.shutdown().await;
    telemetry.shutdown(spawner).await;
    Ok(ended?)
}

/// SIGTERM drains the node, or prepares its restart. Ctrl-C waits only for running calls.
fn signals() -> anyhow::Result<BoxStream<'static, Stop>> {
    let mut terminate = signal(SignalKind::terminate()).context("cannot listen for SIGTERM")?;
    let mut interrupt = signal(SignalKind::interrupt()).context("cannot listen for Ctrl-C")?;
    Ok(Box::pin(stream::poll_fn(move |context| match interrupt.poll_recv(context) {
        Poll::Ready(_) => Poll::Ready(Some(Stop::Soon)),
        Poll::Pending => terminate.poll_recv(context).map(|_| Some(Stop::HandOver)),
    })))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entity::kinds::Counter;

    #[test]
    fn init_and_members_are_given_together() {
        let parse = |arguments: &[&str]| Arguments::try_parse_from([&["berth-node"], arguments].concat());
        let both = parse(&["--init", "--members", "a:1,b:2"]).unwrap();
        assert!(both.init && both.members.unwrap() == ["a:1", "b:2"]);
        assert!(!parse(&[]).unwrap().init);
        assert!(parse(&["--init"]).is_err() && parse(&["--members", "a:1"]).is_err());
        let arguments = parse(&["--init", "--members", "a"]).unwrap();
        let error = run(&arguments, |_| Ok(Registry::built_in())).unwrap_err();
        assert!(in_one_line(&*error).starts_with("--members: \"a\" is not allowed"), "{error}");
    }

    #[test]
    fn a_kind_that_breaks_the_rules_is_named_before_anything_is_started() {
        let error = run(&Arguments::default(), |_| Ok(Registry::built_in().add(Counter)?)).unwrap_err();
        assert_eq!(in_one_line(&*error), "there are two kinds named counter");
    }
}
