//! A whole Berth cluster in one process: some nodes and a gateway, for development and tests. It runs the same code as the
//! separate programs; only the wiring is here.
//!
//! [`main_with`] and its variants with settings and a page are a program's whole `main`. The program `berth` is the same with the
//! example kinds and indexes for them. A test, or a program with a `main` of its own, starts a [`Cluster`].

mod access_key;
mod admin_port;
mod archive;
mod arguments;
mod calls;
mod cluster;
mod command_line;
mod embedded;
mod entities;
mod fixture;
mod init;
mod k6;
mod known_kinds;
mod listen;
mod logs;
mod names;
mod nearby;
mod nodes;
mod output;
mod overview;
mod penalties;
mod recover;
mod rehearse;
mod replay;
mod runbook;
mod secure;
mod settings;
mod site;
mod split;
mod staging;
mod starting;
mod status;
mod stop;
mod table;
mod types;
mod typescript;
mod undelete;

use std::future::Future;
use std::io::{self, Write};
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use berth_node::Kinds;
use berth_node::config::IndexConfig;
use berth_node::entity::{Registry, registry};
use berth_shared::net::http_port;
use berth_shared::process::cause::in_one_line;
use berth_shared::process::{config, private, temporary};
use berth_shared::seam::Seams;
use berth_shared::telemetry;
use serde::de::DeserializeOwned;
use tokio_util::sync::CancellationToken;

use arguments::{Arguments, LOG_FILTER};
use cluster::Options;
use command_line::{Command, CommandLine};
use settings::Settings;
use site::{Page, Site};
use stop::Stop;
use typescript::history;
use typescript::project::{self, Project};
use typescript::watch::Watcher;

#[doc(inline)]
pub use berth_node::Error;
pub use berth_shared::telemetry::Export;
pub use embedded::{Builder, Cluster};
#[doc(hidden)]
pub use typescript::read_modules;

/// Time limit for tasks that still run when the cluster has stopped or failed to start.
const LEFT_OVER_MAX: Duration = Duration::from_secs(5);

/// Runs the program `berth` with the given kinds: a one-process cluster, or a subcommand such as `status`. Call it as the whole
/// `main` of a program, like `berth_local::main_with(|| Registry::new().add(Lamp))`.
///
/// An error, such as an invalid kind, is printed as one line on standard error, and the exit code reports the failure. This
/// library does not select an allocator, because a program can have only one; the manual's "Go to production" shows Berth's.
///
/// A subscriber of `tracing` that the program has installed is kept, and `--log` then has no effect. Below `#[tokio::main]`, this blocks
/// the calling thread; to run other code beside the cluster, start a [`Cluster`] instead.
pub fn main_with(kinds: impl FnOnce() -> Result<Registry, registry::Error>) -> ExitCode {
    parse_and_run(Box::new(|_| Ok(kinds()?)), Vec::new(), None)
}

/// Like [`main_with`], and passes the table `[app]` of the file of `--config` to `kinds`, as the program's own type. A variable such as
/// `BERTH_APP__PAYMENT_SECONDS` overrides a key. The subcommands `restore` and `verify` read only those variables.
pub fn main_with_settings<S: DeserializeOwned>(kinds: impl FnOnce(S) -> Result<Registry, registry::Error>) -> ExitCode {
    parse_and_run(Box::new(|file| Ok(kinds(config::load_app(file, config::PREFIX)?)?)), Vec::new(), None)
}

/// Combines [`main_with_settings`] and [`main_with_page`].
pub fn main_with_settings_and_page<S: DeserializeOwned>(
    kinds: impl FnOnce(S) -> Result<Registry, registry::Error>,
    files: &'static [(&'static str, &'static str)],
) -> ExitCode {
    parse_and_run(Box::new(|file| Ok(kinds(config::load_app(file, config::PREFIX)?)?)), Vec::new(), Some(files))
}

/// Like [`main_with`], and also serves a web page on `--page-port` (3000), from where it may call the gateway.
///
/// `files` has the name and the content of each file, such as `("index.html", include_str!("index.html"))`. Scripts get the
/// TypeScript client and the gateway's address with `import { connect, url } from "./berth.js"`.
pub fn main_with_page(
    kinds: impl FnOnce() -> Result<Registry, registry::Error>,
    files: &'static [(&'static str, &'static str)],
) -> ExitCode {
    parse_and_run(Box::new(|_| Ok(kinds()?)), Vec::new(), Some(files))
}

/// The `main` of the program `berth`. Other programs do not get its indexes, because their own `cart` may have other fields.
#[doc(hidden)]
pub fn main_with_examples() -> ExitCode {
    parse_and_run(Box::new(|_| Ok(Registry::all_examples())), settings::example_indexes(), None)
}

fn parse_and_run(kinds: Kinds<'_>, indexes: Vec<IndexConfig>, page: Option<site::Files>) -> ExitCode {
    berth_node::outside_runtime(kinds, Box::new(move |kinds| run_command(kinds, indexes, page)))
}

/// Subcommands that need no kinds do not call `kinds`, and so need no settings.
fn run_command(kinds: Kinds<'_>, indexes: Vec<IndexConfig>, page: Option<site::Files>) -> ExitCode {
    if let Some(code) = berth_node::rehearse::export_if_asked() {
        return code;
    }
    let ended = match CommandLine::of_process() {
        Ok(CommandLine { absent: Some(found), .. }) if !found.allows_default_ports() => Err(anyhow::anyhow!(
            "this project's cluster, whose data is in {}, has stopped or is still starting. Start it, or name a cluster with --url URL",
            found.data.display()
        )),
        Ok(line) => run(&line, || kinds(line.config()), indexes, page),
        Err(mistake) if mistake.use_stderr() => mistake.exit(),
        Err(help) => output::judge(help.print()).map(|_| ExitCode::SUCCESS),
    };
    match ended {
        Ok(code) => code,
        Err(error) => {
            telemetry::print_last_line(&format!("berth: {}", in_one_line(&*error)));
            ExitCode::FAILURE
        }
    }
}

fn run(
    CommandLine { command, cluster: arguments, .. }: &CommandLine,
    kinds: impl FnOnce() -> anyhow::Result<Registry>,
    indexes: Vec<IndexConfig>,
    page: Option<site::Files>,
) -> anyhow::Result<ExitCode> {
    if let Some(command) = command {
        let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
        return match command {
            Command::Init(arguments) => init::run(arguments).map(|()| ExitCode::SUCCESS),
            Command::Check(arguments) => project::check(arguments, &kinds()?),
            Command::Test(arguments) => {
                // For the `console.log` of kinds.
                let _log = runtime.block_on(log_of_subcommand("test", LOG_FILTER.to_owned(), &Seams::system()))?;
                typescript::testing::run(arguments, &kinds()?)
            }
            Command::Deploy(command) => {
                let rehearse = |options: &_, kinds, modules| {
                    rehearse::run_with(options, arguments, || kinds, Vec::new(), Some(modules))
                };
                typescript::deploy::run(command, kinds, rehearse, &runtime)
            }
            Command::Deployments(arguments) => runtime.block_on(history::list(arguments)).map(|()| ExitCode::SUCCESS),
            Command::Rollback(arguments) => runtime.block_on(history::roll_back(arguments)),
            Command::Entities(command) => runtime.block_on(entities::run(command)).map(|()| ExitCode::SUCCESS),
            Command::Completions { shell } => command_line::print_completions(*shell).map(|()| ExitCode::SUCCESS),
            Command::Status(arguments) => runtime.block_on(status::run(arguments)),
            Command::Runbook(arguments) => runbook::run(arguments).map(|()| ExitCode::SUCCESS),
            Command::Logs(arguments) => runtime.block_on(logs::run(arguments)).map(|()| ExitCode::SUCCESS),
            Command::Node(arguments) => runtime.block_on(nodes::command::run(arguments)).map(|()| ExitCode::SUCCESS),
            Command::Split(arguments) => runtime.block_on(split::run(arguments)),
            Command::Undelete(arguments) => runtime.block_on(undelete::run(arguments)),
            Command::Calls(arguments) => runtime.block_on(calls::run(arguments)),
            Command::Penalties(arguments) => runtime.block_on(penalties::run(arguments)).map(|()| ExitCode::SUCCESS),
            Command::Recover(arguments) => runtime.block_on(recover::run(arguments)),
            Command::Types(arguments) => types::run(arguments, kinds, &runtime).map(|()| ExitCode::SUCCESS),
            Command::K6(arguments) => k6::run(arguments, kinds, &runtime).map(|()| ExitCode::SUCCESS),
            Command::Secrets(arguments) => secure::kubernetes::run(arguments).map(|()| ExitCode::SUCCESS),
            Command::Secure(arguments) => secure::run(arguments).map(|()| ExitCode::SUCCESS),
            Command::Rehearse(command) => Ok(rehearse::run(command, arguments, kinds, indexes).into()),
            Command::Restore(_) | Command::Verify(_) | Command::Choose(_) => {
                // Only `berth` itself has indexes here.
                let ended = runtime.block_on(read_archive(command, kinds()?, indexes.is_empty()));
                // A replay that was given up may run for a long time.
                runtime.shutdown_background();
                ended.map(|()| ExitCode::SUCCESS)
            }
        };
    }
    if let Some(ignored) = ignored(std::env::vars_os().filter_map(|(name, _)| name.into_string().ok())) {
        eprintln!("berth: {ignored}");
    }
    if arguments.fixture {
        return fixture::run(arguments, kinds()?, indexes).map(|()| ExitCode::SUCCESS);
    }
    let project = Project::of(arguments)?;
    let folder = project.as_ref().and_then(|project| project.page.clone());
    let page =
        folder.filter(|_| page.is_none() || arguments.page.is_some()).map(Page::Folder).or(page.map(Page::Embedded));
    anyhow::ensure!(page.is_some() || arguments.page_port.is_none(), "this program has no page; remove --page-port");
    let (kinds, mut settings) = (kinds()?, Settings::load(arguments, indexes)?);
    settings.gateway.awaits_kinds = project.is_some();
    let watcher = project.map(|project| Watcher::new(project, &kinds)).transpose()?;
    let mut options = Options::of(arguments, kinds, settings);
    // Declared before the runtime, so that it outlives all tasks that use it. Dropping it removes the folder, after an error too.
    let temporary = arguments
        .ephemeral
        .then(|| temporary::create(|parent| tempfile::TempDir::with_prefix_in("berth-", parent)))
        .transpose()?;
    let data = temporary.as_ref().map_or(arguments.data.as_path(), |folder| folder.path());
    staging::check_before_start(data)?;
    options.announce(data)?;
    options.require_key(data)?;
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().context("cannot start threads")?;
    let served = runtime.block_on(serve(arguments, options, data, page, watcher));
    runtime.shutdown_timeout(LEFT_OVER_MAX);
    served.map(|()| ExitCode::SUCCESS)
}

/// Names the settings of `berth-node` and `berth-gateway` among the environment variables, because the local cluster has options instead.
fn ignored(variables: impl Iterator<Item = String>) -> Option<String> {
    let mut names: Vec<String> = variables
        .filter(|name| {
            name.starts_with("BERTH_")
                && !config::is_client_variable(name)
                && !config::is_app_variable(name, config::PREFIX)
        })
        .collect();
    names.sort();
    let names = (!names.is_empty()).then(|| names.join(", "))?;
    Some(format!("a one-process cluster ignores these variables: {names}; use --config or the options in --help"))
}

async fn serve(
    arguments: &Arguments,
    mut options: Options,
    data: &Path,
    page: Option<Page>,
    mut watcher: Option<Watcher>,
) -> anyhow::Result<()> {
    let config = telemetry::Config { filter: arguments.log.clone(), ..telemetry::Config::default() };
    let seams = Seams::system();
    let instance = telemetry::instance_at(&arguments.gateway_port.to_string());
    let telemetry = telemetry::init(&config, "berth", &instance, &seams).await?;
    private::warn_if_config_is_open(arguments.config.clone(), &seams).await;
    let mut stop = Stop::listen()?;
    let site = match page {
        Some(page) => {
            Some(Site::bind(page, options.listen, arguments.page_port.unwrap_or(site::PORT_DEFAULT), &seams).await?)
        }
        None => None,
    };
    if let Some(site) = &site {
        let gateway = &mut options.settings.gateway;
        gateway.cors_origins.extend(site.origins(&gateway.allowed_hosts)?);
    }
    let given_up = CancellationToken::new();
    let mut start = Box::pin(cluster::Cluster::start(&options, data, &seams, telemetry.tracing(), &given_up));
    let started = match unless(stop.asked(), &mut start).await {
        Some(started) => Some(started),
        None => {
            given_up.cancel();
            stop.ignore_repeats(&seams).await;
            say("stopping before the cluster is ready; press Ctrl-C again to exit at once");
            unless(stop.asked(), &mut start).await
        }
    };
    drop(start);
    let Some(Some(mut cluster)) = started.transpose()? else { return Ok(()) };
    let site =
        site.map(|site| site.serve(&cluster.url(&options), options.public_key().is_some(), &seams)).transpose()?;
    let note = cluster.note_addresses(&options, data);
    options.save_key(data);
    let running = async {
        // A start may succeed although it was given up, and its signal does not come again.
        if given_up.is_cancelled() {
            return;
        }
        if let Some(watcher) = &mut watcher {
            watcher.reload(cluster.gateway(), &seams).await;
        }
        say(&cluster.greeting(&options, data, arguments.ephemeral, site.as_ref().map(http_port::Handle::address)));
        let (gateway, changes) = cluster.gateway_and_changes();
        match &mut watcher {
            Some(watcher) => _ = tokio::join!(watcher.follow(gateway, &seams), changes),
            None => changes.await,
        }
    };
    unless(stop.asked(), running).await;
    drop(note);
    stop.ignore_repeats(&seams).await;
    say("stopping; press Ctrl-C again to exit without waiting for running requests and calls");
    let Some(stopped) = unless(stop.asked(), cluster.shutdown()).await else { return Ok(()) };
    telemetry.shutdown(seams.spawner).await;
    stopped
}

async fn log_of_subcommand(name: &str, filter: String, seams: &Seams) -> anyhow::Result<telemetry::Telemetry> {
    let config = telemetry::Config { filter, ..telemetry::Config::default() };
    Ok(telemetry::init(&config, "berth", name, seams).await?)
}

async fn read_archive(command: &Command, kinds: Registry, has_own_kinds: bool) -> anyhow::Result<()> {
    // These commands read no configuration, so every endpoint would be reported as missing. They print later erasures themselves.
    let (filter, seams) = (
        format!("{LOG_FILTER},berth_node::calls=error,berth_node_archive::restore::later_erasures=error"),
        Seams::system(),
    );
    let telemetry = log_of_subcommand("archive", filter, &seams).await?;
    match command {
        Command::Restore(arguments) => archive::restore(arguments, kinds, &seams, telemetry.tracing()).await,
        Command::Choose(arguments) => archive::choose(arguments, &seams).await,
        Command::Verify(arguments) => {
            let mut stop = Stop::listen()?;
            let verify = archive::verify(arguments, kinds, has_own_kinds, &seams, |text| output::line(text).map(drop));
            unless(stop.asked(), Box::pin(verify)).await.context(archive::INTERRUPTED)?
        }
        _ => Ok(()),
    }
}

/// Returns the result of `work`, or `None` if `stop` completes first.
async fn unless<T>(stop: impl Future<Output = ()>, work: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        done = work => Some(done),
        () = stop => None,
    }
}

/// Prints a line about the running cluster, which serves on even if that fails.
fn say(text: &str) {
    if let Err(error) = output::line(text) {
        // `eprintln!` would panic once the terminal is closed.
        let _ = writeln!(io::stderr(), "berth: {}", in_one_line(&*error));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_of_other_programs_are_named_and_nothing_else() {
        let told = |names: &[&str]| ignored(names.iter().map(|name| (*name).to_owned()));
        assert_eq!(told(&["PATH", "OTEL_SERVICE_NAME", "BERTH_APP__CURRENCY", "BERTH_URL"]), None);
        assert!(told(&["PATH", "BERTH_LISTEN", "BERTH_DATA_DIR"]).unwrap().contains(": BERTH_DATA_DIR, BERTH_LISTEN;"));
    }
}
