//! Runs a program as a child process that does not outlive its test. Waits are in real time.
#![expect(clippy::disallowed_methods, reason = "real processes have real files and real time")]

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::TIMEOUT;

const PAUSE: Duration = Duration::from_millis(10);

/// A child process, which is killed on drop.
#[derive(Debug)]
pub struct Process {
    child: Child,
    output: Lines,
    log: Lines,
    /// Has the child's output and its `TMPDIR`.
    folder: tempfile::TempDir,
}

/// A file that the child writes, and how many of its lines have been read.
#[derive(Debug)]
struct Lines {
    path: PathBuf,
    read: usize,
}

/// A command without inherited variables or input.
pub fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    command.env_clear().stdin(Stdio::null());
    command
}

/// A command for a node or gateway that logs JSON, and listens on free ports.
pub fn server(program: impl AsRef<OsStr>) -> Command {
    let mut command = command(program);
    command.env("BERTH_LISTEN", "127.0.0.1:0").env("BERTH_ADMIN_LISTEN", "127.0.0.1:0");
    command.env("BERTH_TELEMETRY__FORMAT", "json");
    command
}

/// Repeats `check` until it succeeds, for conditions that an election may interrupt.
pub async fn eventually(mut check: impl AsyncFnMut() -> Result<(), String>) {
    let start = Instant::now();
    while let Err(found) = check().await {
        assert!(start.elapsed() < TIMEOUT, "{found}");
        tokio::time::sleep(10 * PAUSE).await;
    }
}

impl Process {
    pub fn start(command: &mut Command) -> Self {
        Self::try_start(command, None).unwrap()
    }

    /// Standard error goes to `log`, or to a temporary file.
    pub fn try_start(command: &mut Command, log: Option<&Path>) -> io::Result<Self> {
        let folder = tempfile::tempdir()?;
        let [output, errors, temporary] = ["stdout", "stderr", "tmp"].map(|name| folder.path().join(name));
        let log = log.map_or(errors, Path::to_owned);
        fs::create_dir(&temporary)?;
        let child =
            command.env("TMPDIR", temporary).stdout(File::create(&output)?).stderr(File::create(&log)?).spawn()?;
        Ok(Self { child, output: Lines { path: output, read: 0 }, log: Lines { path: log, read: 0 }, folder })
    }

    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Closes the pipe that the command was given as its standard input.
    pub fn close_input(&mut self) {
        self.child.stdin = None;
    }

    /// Sends a signal, such as `TERM`.
    pub fn signal(&self, name: &str) {
        // The shell's own `kill`, because not every machine has the program.
        assert!(Command::new("sh").arg("-c").arg(format!("kill -{name} {}", self.id())).status().unwrap().success());
    }

    /// For a process in a static, which is never dropped: the returned shell cleans up when the test program exits.
    pub fn end_at_exit(&self) -> Child {
        let mut shell = Command::new("sh");
        shell.args(["-c", r#"read -r line; kill -KILL "$0"; rm -rf "$1""#, &self.id().to_string()]);
        shell.arg(self.folder.path()).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap()
    }

    /// `None` while it runs.
    pub fn status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().unwrap()
    }

    pub async fn ended(&mut self) -> ExitStatus {
        let start = Instant::now();
        loop {
            match self.status() {
                Some(status) => return status,
                None => self.pause(start, "it does not end").await,
            }
        }
    }

    /// Waits until `path` exists.
    pub async fn makes(&self, path: &Path) {
        let start = Instant::now();
        while !path.exists() {
            self.pause(start, &format!("{} is not made", path.display())).await;
        }
    }

    /// Returns the next lines of standard output, up to and including `last`, or to the end.
    pub async fn said(&mut self, last: &str) -> Vec<String> {
        self.read_until(|process| &mut process.output, last, |line| line == last).await
    }

    /// Returns the next JSON line of standard error whose message contains `message`.
    pub async fn logged(&mut self, message: &str) -> Value {
        let parse = |line: &str| {
            let line: Value = serde_json::from_str(line).ok()?;
            line["message"].as_str()?.contains(message).then_some(line)
        };
        let lines = self.read_until(|process| &mut process.log, message, |line| parse(line).is_some()).await;
        lines.last().and_then(|line| parse(line)).unwrap_or_else(|| panic!("it ended without {message:?}: {lines:?}"))
    }

    /// Everything written to standard output so far.
    pub fn output(&self) -> String {
        self.output.text()
    }

    /// Everything written to standard error so far.
    pub fn errors(&self) -> String {
        self.log.text()
    }

    /// Number of entries left in its `TMPDIR`.
    pub fn leftovers(&self) -> usize {
        fs::read_dir(self.folder.path().join("tmp")).unwrap().count()
    }

    async fn read_until(
        &mut self,
        file: fn(&mut Self) -> &mut Lines,
        wanted: &str,
        is_last: impl Fn(&str) -> bool,
    ) -> Vec<String> {
        let (start, mut lines) = (Instant::now(), Vec::new());
        loop {
            // Asked first, so that the text is complete if it has ended.
            let has_ended = self.status().is_some();
            let file = file(self);
            for line in file.text().split_inclusive('\n').skip(file.read).filter_map(|line| line.strip_suffix('\n')) {
                file.read += 1;
                lines.push(line.to_owned());
                if is_last(line) {
                    return lines;
                }
            }
            if has_ended {
                return lines;
            }
            self.pause(start, &format!("it does not say {wanted:?}")).await;
        }
    }

    async fn pause(&self, start: Instant, failure: &str) {
        assert!(start.elapsed() < TIMEOUT, "{failure}: {}", self.errors());
        tokio::time::sleep(PAUSE).await;
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Fails only if the process has already ended.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Lines {
    fn text(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.path).unwrap()).into_owned()
    }
}
