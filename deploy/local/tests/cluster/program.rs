//! Runs the program `berth` as a child process, which is killed with its test.

use std::path::{Path, PathBuf};
use std::process::Child;

use berth_client::Client;
use berth_shared::seam::Seams;
use berth_testkit::TIMEOUT;
use berth_testkit::http::Connection;
pub(crate) use berth_testkit::process::eventually;
use berth_testkit::process::{Process, command};
use tokio::sync::OnceCell;

/// A cluster that has reported that it is ready.
pub(crate) struct Local {
    pub(crate) seams: Seams,
    pub(crate) process: Process,
    pub(crate) greeting: Greeting,
}

/// The parsed text that the program prints once it is ready.
#[derive(Debug, Default)]
pub(crate) struct Greeting {
    pub(crate) url: String,
    pub(crate) docs: String,
    pub(crate) console: String,
    pub(crate) admin: String,
    pub(crate) nodes: Vec<String>,
    pub(crate) data: PathBuf,
    pub(crate) is_temporary: bool,
    pub(crate) curls: Vec<String>,
}

/// Starts the program, with free ports for the gateway unless `arguments` choose them or run no gateway.
pub(crate) fn berth(arguments: &[&str], variables: &[(&str, &str)]) -> Process {
    let mut command = command(env!("CARGO_BIN_EXE_berth"));
    let serves = arguments.first().is_none_or(|first| first.starts_with('-'));
    for port in ["--gateway-port", "--admin-port"].into_iter().filter(|_| serves) {
        if !arguments.contains(&port) {
            command.args([port, "0"]);
        }
    }
    Process::start(command.args(arguments).envs(variables.iter().copied()))
}

/// Log lines do not count, because a busy machine causes warnings about slow disks and elections.
pub(crate) fn assert_no_errors(process: &Process) {
    let errors = process.errors();
    assert!(!errors.lines().any(|line| line.starts_with("berth: ") || line.contains("panicked")), "{errors}");
}

impl Local {
    /// Starts a cluster with two shards.
    pub(crate) async fn start(arguments: &[&str]) -> Self {
        Self::greeted(berth(&[&["--shards", "2"], arguments].concat(), &[])).await
    }

    /// The cluster of all tests that only call the API. Each of them must use its own entity ids. It has one node, so that a busy
    /// machine causes no failover.
    pub(crate) async fn shared() -> &'static Self {
        static SHARED: OnceCell<(Local, Child)> = OnceCell::const_new();
        let start = async || {
            let settings = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cluster/shared.toml");
            let process = berth(&["--ephemeral", "--nodes", "1", "--shards", "4", "--config", settings], &[]);
            let cleaner = process.end_at_exit();
            (Self::greeted(process).await, cleaner)
        };
        &SHARED.get_or_init(start).await.0
    }

    /// Waits until the program has reported that it is ready.
    pub(crate) async fn greeted(mut process: Process) -> Self {
        let lines = process.said("Ctrl-C stops.").await;
        assert!(lines.last().is_some_and(|line| line == "Ctrl-C stops."), "{lines:?} {}", process.errors());
        Self { seams: Seams::system(), process, greeting: Greeting::parse(&lines) }
    }

    pub(crate) async fn on(data: &Path) -> Self {
        Self::start(&["--data", data.to_str().unwrap()]).await
    }

    pub(crate) async fn gateway(&self) -> Connection {
        Connection::open(&self.seams, &self.greeting.url).await.patient()
    }

    /// A client that retries once at most, so that it soon notices when the cluster is gone.
    pub(crate) fn client(&self) -> Client {
        Client::builder(&self.greeting.url).deadline(TIMEOUT).attempt(TIMEOUT).attempts_max(2).build().unwrap()
    }

    /// Kills the program with SIGKILL.
    pub(crate) fn kill(self) {
        drop(self.process);
    }

    /// Stops the cluster with `signal`, and expects success, no errors and no leftovers.
    pub(crate) async fn stop(mut self, signal: &str) {
        self.process.signal(signal);
        assert_eq!(self.process.ended().await.code(), Some(0), "{}", self.process.errors());
        assert_no_errors(&self.process);
        assert_eq!(self.process.leftovers(), 0);
    }
}

impl Greeting {
    fn parse(lines: &[String]) -> Self {
        let mut greeting = Self::default();
        for line in lines {
            let words: Vec<&str> = line.split_whitespace().collect();
            match words[..] {
                ["REST", "API", url] => url.clone_into(&mut greeting.url),
                ["docs", url] => url.clone_into(&mut greeting.docs),
                ["console", url] => url.clone_into(&mut greeting.console),
                ["admin", url, ..] => url.clone_into(&mut greeting.admin),
                [url] if url.starts_with("http://") => greeting.nodes.push(url.to_owned()),
                ["data", path, ref rest @ ..] => {
                    greeting.data = path.into();
                    greeting.is_temporary = !rest.is_empty();
                }
                ["curl", ..] => greeting.curls.push(line.trim().to_owned()),
                _ => {}
            }
        }
        greeting
    }
}

/// Runs a program that is expected to fail or to end at once. Returns its exit code and standard error.
pub(crate) async fn refused(arguments: &[&str]) -> (Option<i32>, String) {
    let mut process = berth(arguments, &[]);
    let code = process.ended().await.code();
    assert_eq!(process.leftovers(), 0);
    (code, process.errors())
}

/// Runs a program that is expected to succeed, and returns its standard output.
pub(crate) async fn printed(arguments: &[&str]) -> String {
    let mut process = berth(arguments, &[]);
    assert_eq!(process.ended().await.code(), Some(0), "{}{}", process.output(), process.errors());
    process.output().lines().collect::<Vec<_>>().join("\n")
}
