//! Runs the program `berth` as a child process, which is killed with its test.
#![expect(clippy::disallowed_methods, reason = "the files are the test's own")]

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Lines};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, ExitStatus, Stdio};
use std::time::Duration;

use berth_client::Client;
use berth_shared::seam::Seams;
use tokio::sync::OnceCell;

use crate::client::{Connection, TIMEOUT};

const PAUSE: Duration = Duration::from_millis(10);

/// A cluster that has reported that it is ready.
pub(crate) struct Local {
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

pub(crate) struct Process {
    pub(crate) seams: Seams,
    child: Child,
    out: Option<Lines<BufReader<ChildStdout>>>,
    /// Has standard error and the child's `TMPDIR`. Removed on drop.
    folder: tempfile::TempDir,
}

/// The command line, with free ports for the gateway unless `arguments` choose them or run no gateway.
fn command(arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_berth"));
    command.env_clear().stdin(Stdio::null());
    let serves = arguments.first().is_none_or(|first| first.starts_with('-'));
    for port in ["--gateway-port", "--admin-port"].into_iter().filter(|_| serves) {
        if !arguments.contains(&port) {
            command.args([port, "0"]);
        }
    }
    command.args(arguments);
    command
}

impl Process {
    pub(crate) fn start(arguments: &[&str]) -> Self {
        Self::start_with(arguments, &[])
    }

    /// Starts the program with these environment variables.
    pub(crate) fn start_with(arguments: &[&str], variables: &[(&str, &str)]) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let errors = File::create(folder.path().join("stderr")).unwrap();
        // A `TMPDIR` of its own, so that leftovers can be counted.
        fs::create_dir(folder.path().join("tmp")).unwrap();
        let mut command = command(arguments);
        command.env("TMPDIR", folder.path().join("tmp")).envs(variables.iter().copied());
        let mut child = command.stdout(Stdio::piped()).stderr(errors).spawn().unwrap();
        let out = BufReader::new(child.stdout.take().unwrap()).lines();
        Self { seams: Seams::system(), child, out: Some(out), folder }
    }

    /// Reads the lines up to and including `last`, or to the end.
    pub(crate) async fn said(&mut self, last: &'static str) -> Vec<String> {
        let mut out = self.out.take().unwrap();
        let read = move || {
            let mut lines = Vec::new();
            for line in out.by_ref().map_while(Result::ok) {
                lines.push(line);
                if lines.last().is_some_and(|line| line == last) {
                    break;
                }
            }
            (lines, out)
        };
        let spawner = self.seams.spawner;
        let (lines, out) = spawner.timeout(TIMEOUT, spawner.blocking(read)).await.expect("the program says nothing");
        self.out = Some(out);
        lines
    }

    pub(crate) fn signal(&self, name: &str) {
        // The shell's own `kill`, because not every machine has the program.
        let sent = Command::new("sh").arg("-c").arg(format!("kill -{name} {}", self.child.id())).status().unwrap();
        assert!(sent.success());
    }

    pub(crate) async fn ended(&mut self) -> ExitStatus {
        let start = self.seams.clock.now();
        while self.seams.clock.now().since(start) < TIMEOUT {
            if let Some(status) = self.child.try_wait().unwrap() {
                return status;
            }
            self.seams.spawner.sleep(PAUSE).await;
        }
        panic!("the program does not end; it said {}", self.errors());
    }

    /// Everything written to standard error so far.
    pub(crate) fn errors(&self) -> String {
        fs::read_to_string(self.folder.path().join("stderr")).unwrap()
    }

    /// Log lines do not count, because a busy machine causes warnings about slow disks and elections.
    pub(crate) fn assert_no_errors(&self) {
        let errors = self.errors();
        assert!(!errors.lines().any(|line| line.starts_with("berth: ") || line.contains("panicked")), "{errors}");
    }

    /// Number of entries left in its `TMPDIR`.
    pub(crate) fn leftovers(&self) -> usize {
        fs::read_dir(self.folder.path().join("tmp")).unwrap().count()
    }

    /// Waits until `path` exists.
    pub(crate) async fn makes(&self, path: &Path) {
        let start = self.seams.clock.now();
        while !path.exists() {
            assert!(self.seams.clock.now().since(start) < TIMEOUT, "{} is not made: {}", path.display(), self.errors());
            self.seams.spawner.sleep(PAUSE).await;
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Fails only when the program has ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Local {
    /// Starts a cluster with two shards.
    pub(crate) async fn start(arguments: &[&str]) -> Self {
        Self::greeted(Process::start(&[&["--shards", "2"], arguments].concat())).await
    }

    /// The cluster of all tests that only call the API. Each of them must use its own entity ids. It has one node, so that a busy
    /// machine causes no failover.
    pub(crate) async fn shared() -> &'static Self {
        static SHARED: OnceCell<(Local, Child)> = OnceCell::const_new();
        let start = async || {
            let settings = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cluster/shared.toml");
            let process = Process::start(&["--ephemeral", "--nodes", "1", "--shards", "4", "--config", settings]);
            // A static is never dropped. This shell cleans up when its input closes, which happens when the tests exit.
            let mut cleaner = Command::new("sh");
            cleaner.args(["-c", r#"read -r line; kill -KILL "$0"; rm -rf "$1""#, &process.child.id().to_string()]);
            cleaner.arg(process.folder.path()).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
            let local = Self::greeted(process).await;
            (local, cleaner.spawn().unwrap())
        };
        &SHARED.get_or_init(start).await.0
    }

    /// Waits until the program has reported that it is ready.
    pub(crate) async fn greeted(mut process: Process) -> Self {
        let lines = process.said("Ctrl-C stops.").await;
        assert!(lines.last().is_some_and(|line| line == "Ctrl-C stops."), "{lines:?} {}", process.errors());
        Self { process, greeting: Greeting::parse(&lines) }
    }

    pub(crate) async fn on(data: &Path) -> Self {
        Self::start(&["--data", data.to_str().unwrap()]).await
    }

    pub(crate) async fn gateway(&self) -> Connection {
        Connection::open(&self.process.seams, &self.greeting.url).await
    }

    /// A client that retries once at most, so that it soon notices when the cluster is gone.
    pub(crate) fn client(&self) -> Client {
        Client::builder(&self.greeting.url).deadline(TIMEOUT).attempt(TIMEOUT).attempts_max(2).build().unwrap()
    }

    /// Kills the program with SIGKILL.
    pub(crate) fn kill(mut self) {
        self.process.child.kill().unwrap();
        self.process.child.wait().unwrap();
    }

    /// Stops the cluster with `signal`, and expects success, no errors and no leftovers.
    pub(crate) async fn stop(mut self, signal: &str) {
        self.process.signal(signal);
        assert_eq!(self.process.ended().await.code(), Some(0), "{}", self.process.errors());
        self.process.assert_no_errors();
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

/// Repeats `check` until it succeeds, for conditions that an election may interrupt.
pub(crate) async fn eventually(mut check: impl AsyncFnMut() -> Result<(), String>) {
    let seams = Seams::system();
    let start = seams.clock.now();
    while let Err(found) = check().await {
        assert!(seams.clock.now().since(start) < TIMEOUT, "{found}");
        seams.spawner.sleep(10 * PAUSE).await;
    }
}

/// Runs a program that is expected to fail or to end at once. Returns its exit code and standard error.
pub(crate) async fn refused(arguments: &[&str]) -> (Option<i32>, String) {
    let mut process = Process::start(arguments);
    let code = process.ended().await.code();
    assert_eq!(process.leftovers(), 0);
    (code, process.errors())
}

/// Runs a program that is expected to succeed, and returns its standard output.
pub(crate) async fn printed(arguments: &[&str]) -> String {
    let mut process = Process::start(arguments);
    let lines = process.said("").await;
    let rest = process.said("a line that it does not print").await;
    assert_eq!(process.ended().await.code(), Some(0));
    lines.into_iter().chain(rest).collect::<Vec<_>>().join("\n")
}
