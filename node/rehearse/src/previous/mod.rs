//! Runs the previous release's program as `COMMAND rehearse --fold`, with a process for each thread that needs one.

pub(crate) mod export;
pub(crate) mod protocol;
pub(crate) mod serve;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Command, ExitStatus, Stdio};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use berth_shared::seam::Seams;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;

use crate::outline::Outline;
use crate::{Arguments, Error};
use protocol::{Hello, Request, Response};

/// Time limit for the first line. It may include the download of an image.
const START_MAX: Duration = Duration::from_secs(300);
/// Limit on a line of the program, which has up to 256 states of 1 MiB.
const LINE_BYTES_MAX: u64 = 512 << 20;
/// The last lines of its standard error that are quoted when it fails.
const QUOTED_LINES: usize = 5;
const LACKING: &str = "the previous program has no `rehearse`";

pub(crate) enum Started {
    Running(Arc<Previous>),
    /// The reason why there is no program to compare with.
    Lacking(&'static str),
}

#[derive(Debug)]
pub(crate) struct Previous {
    words: Vec<OsString>,
    config: Option<PathBuf>,
    /// Replaces the environment.
    variables: Option<BTreeMap<String, String>>,
    /// Receives each process's standard error.
    folder: PathBuf,
    kinds: OnceLock<BTreeMap<String, Outline>>,
    children: Mutex<Vec<Child>>,
    idle: Mutex<Vec<Pipes>>,
}

/// The use of one process. Dropping it ends the process.
#[derive(Debug)]
pub(crate) struct Connection<'a> {
    previous: &'a Previous,
    pipes: Pipes,
}

#[derive(Debug)]
struct Pipes {
    /// The place of the process in `children`.
    number: usize,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
}

impl Previous {
    pub(crate) async fn start(arguments: &Arguments, folder: &Path, seams: &Seams) -> Result<Started, Error> {
        let (words, variables) = match (&arguments.against, &arguments.against_export) {
            (Some(command), _) if Path::new(command).is_file() => (vec![Path::new(".").join(command).into()], None),
            (Some(command), _) => (command.split_whitespace().map(OsString::from).collect(), None),
            (None, Some(folder)) => match export::read(folder)? {
                Some(export) => (vec![export.program.into()], Some(export.variables)),
                None => return Ok(Started::Lacking(LACKING)),
            },
            (None, None) => return Ok(Started::Lacking("--against does not name the previous program")),
        };
        let (config, folder) = (arguments.against_config.clone(), folder.to_owned());
        let (kinds, children, idle) = Default::default();
        let previous = Arc::new(Self { words, config, variables, folder, kinds, children, idle });
        let mut starting = StopOnDrop(Some(previous.clone()));
        let first = previous.clone();
        let connected = seams.spawner.blocking(move || first.connect().map(Connection::release));
        match seams.spawner.timeout(START_MAX, connected).await {
            Some(Ok(())) => {
                starting.0 = None;
                Ok(Started::Running(previous))
            }
            Some(Err(_)) if previous.lacks_subcommand() => Ok(Started::Lacking(LACKING)),
            Some(Err(error)) => Err(error),
            None => Err(previous.error("does not answer `rehearse --fold`; is it a program with Berth's `main_with`?")),
        }
    }

    pub(crate) fn outline(&self, kind: &str) -> Option<&Outline> {
        self.kinds.get()?.get(kind)
    }

    pub(crate) fn has_children(&self, kind: &str) -> bool {
        self.kinds.get().is_some_and(|kinds| kinds.keys().any(|other| berth_shared::key::is_ancestor_kind(kind, other)))
    }

    /// Takes an idle process, or starts one. Blocks.
    pub(crate) fn connect(&self) -> Result<Connection<'_>, Error> {
        if let Some(pipes) = self.idle.lock().pop() {
            return Ok(Connection { previous: self, pipes });
        }
        let mut connection = Connection { previous: self, pipes: self.spawn()? };
        let hello: Hello = connection.read()?;
        self.kinds.get_or_init(|| hello.kinds);
        Ok(connection)
    }

    /// Ends all processes.
    pub(crate) fn stop(&self) {
        // A container ends with its input, and not with the process that has started it.
        self.idle.lock().clear();
        for child in &mut *self.children.lock() {
            let _ = child.kill().and_then(|()| child.wait());
        }
    }

    fn spawn(&self) -> Result<Pipes, Error> {
        let (program, words) = self.words.split_first().ok_or_else(|| self.error("is empty; correct --against"))?;
        let mut children = self.children.lock();
        let (number, log) = (children.len(), self.log(children.len()));
        #[expect(clippy::disallowed_methods, reason = "a temporary file, which no simulation has")]
        let log = File::create(&log).map_err(Error::file("create", &log))?;
        let mut command = Command::new(program);
        command.args(words).args(["rehearse", "--fold"]).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(log);
        if let Some(file) = &self.config {
            command.arg("--config").arg(file);
        }
        if let Some(variables) = &self.variables {
            command.env_clear().envs(variables);
        }
        let mut child = command.spawn().map_err(|error| self.error(&format!("cannot be started: {error}")))?;
        let pipes = child.stdin.take().zip(child.stdout.take());
        children.push(child);
        let (input, output) = pipes.ok_or_else(|| self.error("has no standard input"))?;
        Ok(Pipes { number, input, output: BufReader::new(output) })
    }

    /// True if the first process has refused the command line, in the words of a release before `rehearse`.
    fn lacks_subcommand(&self) -> bool {
        let said = self.said(0);
        ["unexpected argument 'rehearse'", "unrecognized subcommand 'rehearse'"]
            .iter()
            .any(|words| said.contains(words))
    }

    /// The error for a process that has closed a pipe.
    fn ended(&self, number: usize) -> Error {
        // It may have closed only the pipe.
        let end = |child: &mut Child| child.kill().and_then(|()| child.wait()).ok();
        let status = self.children.lock().get_mut(number).and_then(end).as_ref().and_then(ExitStatus::code);
        let status = status.map_or_default(|code| format!(" with status {code}"));
        let said = self.said(number);
        let lines: Vec<&str> = said.lines().filter(|line| !line.trim().is_empty()).collect();
        match lines[lines.len().saturating_sub(QUOTED_LINES)..].join(" / ") {
            last if last.is_empty() => self.error(&format!(
                "has ended{status} before it answered; a container needs its input, as with `docker run -i`"
            )),
            last => self.error(&format!("has ended{status} before it answered: {last}")),
        }
    }

    fn said(&self, number: usize) -> String {
        #[expect(clippy::disallowed_methods, reason = "a temporary file, which no simulation has")]
        String::from_utf8_lossy(&fs::read(self.log(number)).unwrap_or_default()).into_owned()
    }

    fn log(&self, number: usize) -> PathBuf {
        self.folder.join(format!("previous-{number}.log"))
    }

    fn error(&self, what: &str) -> Error {
        Error::Previous { command: format!("`{}`", self.words.join(" ".as_ref()).display()), what: what.to_owned() }
    }
}

impl Connection<'_> {
    /// The program reads a whole request before it answers, so both sides can work between this and [`Self::receive`].
    pub(crate) fn send(&mut self, request: &Request<'_>) -> Result<(), Error> {
        protocol::write_line(&mut self.pipes.input, b"", request).map_err(|_| self.previous.ended(self.pipes.number))
    }

    /// Reads the answer to a request with so many ended histories and commands.
    pub(crate) fn receive(&mut self, entities: usize, commands: usize) -> Result<Response, Error> {
        let response: Response = self.read()?;
        match (response.entities.len(), response.decoded.len()) == (entities, commands) {
            true => Ok(response),
            false => Err(self.previous.error("has not answered all of a request")),
        }
    }

    /// Keeps the process for another thread.
    pub(crate) fn release(self) {
        self.previous.idle.lock().push(self.pipes);
    }

    fn read<T: DeserializeOwned>(&mut self) -> Result<T, Error> {
        loop {
            let mut line = Vec::new();
            let read = self.pipes.output.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line);
            if read.is_err() || !line.ends_with(b"\n") {
                return Err(self.previous.ended(self.pipes.number));
            }
            if let Some(json) = protocol::marked(&line) {
                // The decoder's message may quote a state.
                return serde_json::from_slice(json)
                    .map_err(|_| self.previous.error("has sent an answer that cannot be read"));
            }
        }
    }
}

struct StopOnDrop(Option<Arc<Previous>>);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.iter().for_each(|previous| previous.stop());
    }
}
