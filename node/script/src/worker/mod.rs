//! A worker as its node sees it: this program, started again with two sockets. `serving` is the other end.
//!
//! Each direction has its own socket, because Linux wakes a thread that waits to read a socket whenever the other end reads from it.
//! A worker reads requests from its standard output, and writes replies to its standard input. So nothing that a library prints can
//! get between the replies.
//!
//! A worker has no state that must survive. It gets no settings, secrets or open files, but it is no sandbox: it runs as the
//! node's user.

mod kept;
mod news;
mod node;
mod priority;
mod serving;
mod watchdog;
mod wire;

use std::borrow::Cow;
use std::fmt;
use std::io::{self, BufReader, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rustix::process::Signal;

use berth_node_entity::script::{Answer, Cause, Code, Failure, Guess, Invocation, Note, Options, Ran};

use crate::calls::Exchange;
use crate::clock::now;
use crate::failures::too_long;
use crate::log::Log;
use kept::Kept;
use news::News;
use wire::{Reply, Request};

/// A process that has this environment variable becomes a worker before its `main` runs.
const VARIABLE: &str = "BERTH_SCRIPT_WORKER";
/// The name of a worker in the list of processes.
const NAME: &str = "berth-script";
/// Workers get no other variables of ours, because those hold secrets.
const INHERITED: [&str; 3] = ["LD_LIBRARY_PATH", "DYLD_LIBRARY_PATH", "DYLD_FALLBACK_LIBRARY_PATH"];
/// A busy worker reports several times within this interval.
const SILENCE: Duration = Duration::from_millis(500);
/// A worker is given up after this many such intervals in a row. They are counted, so a pause of the machine is only one.
const SILENCES_MAX: u32 = 20;
/// A wrong guess makes a decision run twice. So each counts against this many of the worker's commands, and a worker with the debt of
/// several makes no guesses from its states.
const DEBT_PER_WRONG_GUESS: u32 = 16;
const DEBT_MAX: u32 = 4 * DEBT_PER_WRONG_GUESS;

/// It is killed when it is dropped.
#[derive(Debug)]
pub(crate) struct Worker {
    child: Child,
    requests: Socket,
    replies: BufReader<Socket>,
    buffer: Vec<u8>,
    /// Requests without an answer, which go out with the next one.
    unsent: Vec<u8>,
    kept: Kept,
    /// The number of the first of the [`News`] that the worker lacks.
    next_news: u64,
    has_notes: bool,
    /// Set if the worker has gone on as if it had got this request. The replies to that are still unread.
    guess: Option<Guess>,
    debt: u32,
    options: Options,
    /// The processor time that is in `books`.
    booked: Duration,
    is_usable: bool,
    books: Arc<Books>,
}

/// What all workers of a node add to.
#[derive(Debug, Default)]
pub(crate) struct Books {
    pub(crate) workers: AtomicUsize,
    pub(crate) lost: AtomicU64,
    pub(crate) processor_micros: AtomicU64,
    pub(crate) log: Mutex<Log>,
    pub(crate) news: Mutex<News>,
    /// The bug that [`crate::host_with_planted_bug`] plants.
    pub(crate) trusts_guesses: bool,
    #[cfg(test)]
    pub(crate) requests: AtomicU64,
}

/// The way in which a worker has stopped to wait for its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stop {
    Done,
    /// The last result is the call of `run` or `read` of a decision that waits.
    Paused,
}

/// The request that a node is about to make of a worker in which decisions are paused.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Next<'a> {
    Awaited(Invocation<'a>),
    Answer(&'a Answer),
    /// One that a worker never guesses.
    Other,
}

/// The end of a worker before its answer.
#[derive(Debug)]
pub(crate) struct Death {
    status: Option<ExitStatus>,
    error: io::Error,
}

/// Waits out [`SILENCES_MAX`] time-outs.
#[derive(Debug)]
struct Socket(UnixStream);

/// The function that a program of tests calls.
type ProgramHost<'a> = &'a mut dyn FnMut(&str) -> Result<String, String>;

impl Books {
    /// See [`Engine::remember`](berth_node_entity::script::Engine::remember).
    pub(crate) fn remember(&self, erasures: u64, notes: Vec<Note<'_>>) {
        let mut request = Vec::new();
        if wire::encode(&Request::Learn(notes), &mut request).is_ok() {
            self.news.lock().add(erasures, request);
        }
    }
}

impl Worker {
    pub(crate) fn start(options: Options, books: Arc<Books>) -> Result<Self, Failure> {
        let failed = |cause: &dyn fmt::Display| Failure::new(Cause::Busy, format!("cannot start a worker: {cause}"));
        let (child, requests, replies) = spawn().map_err(|error| failed(&error))?;
        books.workers.fetch_add(1, Ordering::Relaxed);
        let replies = BufReader::with_capacity(32 * 1024, replies);
        let (buffer, unsent, kept, next_news, has_notes, guess, debt, booked) = Default::default();
        let mut worker = Self {
            child,
            requests,
            replies,
            buffer,
            unsent,
            kept,
            next_news,
            has_notes,
            guess,
            debt,
            options,
            booked,
            is_usable: true,
            books,
        };
        worker.ask(&Request::Begin(options), None, &[], &mut Vec::new()).map_err(|death| failed(&death))?;
        Ok(worker)
    }

    #[cfg(test)]
    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    pub(crate) fn is_usable(&self) -> bool {
        self.is_usable
    }

    pub(crate) fn describe(&mut self, code: &Code) -> Result<Ran, Death> {
        self.ask_one(&Request::Describe(Cow::Borrowed(code)), code)
    }

    pub(crate) fn load(&mut self, code: &Code) -> Result<Ran, Death> {
        self.ask_one(&Request::Load(code.id), code)
    }

    /// Has the next [invocation](Self::invoke) bring the latest notes, and lets it guess from them. No decision may be paused.
    pub(crate) fn allow_guesses(&mut self) {
        let books = self.books.clone();
        let news = books.news.lock();
        self.queue_forgetting(&news);
        for request in news.since(self.next_news) {
            self.unsent.extend_from_slice(request);
            self.has_notes = true;
        }
        self.next_news = news.end();
        drop(news);

        self.debt = self.debt.saturating_sub(1);
        if self.has_notes && self.debt < DEBT_MAX {
            self.queue(&Request::Guess);
        }
    }

    /// Makes an idle worker drop its states if it has missed notes, as it has after an erasure.
    pub(crate) fn forget_if_behind(&mut self) {
        let books = self.books.clone();
        self.queue_forgetting(&books.news.lock());
        // The worker has read all earlier requests, so this does not block. If it has died, its next use will notice.
        let _ = self.flush();
    }

    /// Adds the results to `results`, also those that arrive before a death.
    pub(crate) fn invoke(
        &mut self,
        code: &Code,
        all: &[Invocation<'_>],
        earlier: &[Exchange],
        results: &mut Vec<Ran>,
    ) -> Result<Stop, Death> {
        self.ask(&Request::Invoke(code.id, all.to_vec(), Cow::Borrowed(earlier)), Some(code), all, results)
    }

    /// Runs a decision for whose reply the innermost paused one waits. That one may then go on with it.
    pub(crate) fn invoke_awaited(&mut self, one: Invocation<'_>, results: &mut Vec<Ran>) -> Result<Stop, Death> {
        self.ask(&Request::InvokeAwaited(one), None, &[one], results)
    }

    /// False if the worker has guessed another request. The only valid call is then [`Self::unwind`].
    pub(crate) fn expects(&self, next: Next<'_>) -> bool {
        let is_planted = cfg!(debug_assertions) && self.books.trusts_guesses;
        match (&self.guess, next) {
            (None, _) => true,
            (Some(Guess::Run(run)), Next::Awaited(invocation)) => run.invocation() == invocation || is_planted,
            (Some(Guess::Answer(guessed)), Next::Answer(answer)) => guessed == answer || is_planted,
            (Some(_), _) => false,
        }
    }

    /// Discards the steps that the worker has taken ahead, and ends all its decisions. Returns their processor time.
    pub(crate) fn unwind(&mut self) -> Duration {
        self.debt += DEBT_PER_WRONG_GUESS;
        let mut results = Vec::new();
        while self.is_usable {
            match self.send(&Request::Resume(None)).and_then(|()| self.receive(None, &mut results)) {
                Ok(Reply::Idle) => break,
                Ok(Reply::Paused(question)) => results.push(question),
                Ok(_) => {}
                Err(error) => drop(self.death(error)),
            }
        }
        results.iter().map(|ran| ran.processor_time).sum()
    }

    /// Lets the innermost paused decision go on, or ends it. `running` has its invocation, for the log.
    pub(crate) fn answer(
        &mut self,
        answer: Option<&Answer>,
        running: &[Invocation<'_>],
        results: &mut Vec<Ran>,
    ) -> Result<Stop, Death> {
        // An answer that the worker has guessed is not sent, so neither end keeps it.
        let sent = answer.filter(|_| self.guess.is_none()).map(|answer| self.kept.send(answer));
        self.ask(&Request::Resume(sent), None, running, results)
    }

    pub(crate) fn run_program(&mut self, code: &Code, entry: &str, host: ProgramHost<'_>) -> Result<(), Failure> {
        let (began, mut results) = (now(), Vec::new());
        let mut reply = self.exchange(&Request::Program(Cow::Borrowed(code), entry), &[], &mut results);
        while let Ok(Reply::Question(text)) = &reply {
            // The worker's own limit does not count the time of the host.
            if now().duration_since(began) > self.options.time_max {
                return Err(too_long(self.options.time_max));
            }
            reply = self.exchange(&Request::Answer(host(text)), &[], &mut results);
        }
        reply.map_err(|error| Failure::new(Cause::Crash, self.death(error).to_string()))?;
        results.pop().map_or(Ok(()), |ran| ran.output.map(drop))
    }

    fn ask_one(&mut self, request: &Request<'_>, code: &Code) -> Result<Ran, Death> {
        let mut results = Vec::new();
        let asked = self.ask(request, Some(code), &[], &mut results);
        results.pop().ok_or_else(|| asked.err().unwrap_or_else(|| self.death(io::Error::other("it has no result"))))
    }

    /// `code` is sent if the worker lacks it.
    fn ask(
        &mut self,
        request: &Request<'_>,
        code: Option<&Code>,
        running: &[Invocation<'_>],
        results: &mut Vec<Ran>,
    ) -> Result<Stop, Death> {
        let mut reply = self.exchange(request, running, results);
        if let (Ok(Reply::Lacks), Some(code)) = (&reply, code) {
            let added = self.send(&Request::Add(Cow::Borrowed(code)));
            reply = added.and_then(|()| self.exchange(request, running, results));
        }
        let Reply::Paused(question) = reply.map_err(|error| self.death(error))? else { return Ok(Stop::Done) };
        results.push(question);
        Ok(Stop::Paused)
    }

    /// Returns the reply with which the worker stops to wait.
    fn exchange(
        &mut self,
        request: &Request<'_>,
        invocations: &[Invocation<'_>],
        results: &mut Vec<Ran>,
    ) -> io::Result<Reply> {
        self.send(request)?;
        self.receive(Some(invocations), results)
    }

    /// Without `invocations`, the step does not count, and its lines are not logged.
    fn receive(&mut self, invocations: Option<&[Invocation<'_>]>, results: &mut Vec<Ran>) -> io::Result<Reply> {
        let earlier = results.len();
        loop {
            match wire::receive(&mut self.replies, &mut self.buffer)? {
                Reply::Ran(ran) => results.push(ran),
                Reply::Log(line) => {
                    if let Some(invocations) = invocations {
                        self.books.log.lock().write(line, invocations.get(results.len() - earlier), self.options);
                    }
                }
                Reply::Unsent(lines) => self.books.log.lock().count_dropped(lines),
                Reply::Alive(total) => self.book(total),
                Reply::Guessed(guess) => self.guess = Some(guess),
                reply @ (Reply::Done(total) | Reply::Last(total)) => {
                    self.book(total);
                    self.is_usable = matches!(reply, Reply::Done(_));
                    return Ok(reply);
                }
                reply @ (Reply::Lacks | Reply::Question(_) | Reply::Paused(_) | Reply::Idle) => return Ok(reply),
            }
        }
    }

    /// Sends nothing if the worker has gone on with a guess, because its replies are then on their way.
    fn send(&mut self, request: &Request<'_>) -> io::Result<()> {
        if self.guess.take().is_some() {
            return Ok(());
        }

        #[cfg(test)]
        self.books.requests.fetch_add(1, Ordering::Relaxed);
        wire::encode(request, &mut self.unsent)?;
        self.flush()
    }

    fn queue(&mut self, request: &Request<'_>) {
        // Only requests without content come here, and those always encode.
        let _ = wire::encode(request, &mut self.unsent);
    }

    fn queue_forgetting(&mut self, news: &News) {
        if self.next_news >= news.first() {
            return;
        }
        if self.has_notes || !self.kept.is_empty() {
            self.queue(&Request::Forget);
        }
        (self.kept, self.has_notes, self.next_news) = (Kept::default(), false, news.first());
    }

    fn flush(&mut self) -> io::Result<()> {
        let sent = self.requests.write_all(&self.unsent);
        wire::empty(&mut self.unsent);
        sent
    }

    fn book(&mut self, total: Duration) {
        let micros = total.as_micros().saturating_sub(self.booked.as_micros());
        self.books.processor_micros.fetch_add(micros as u64, Ordering::Relaxed);
        self.booked = self.booked.max(total);
    }

    fn death(&mut self, error: io::Error) -> Death {
        self.is_usable = false;
        // A process closes its sockets only after its status is settled, so this changes none.
        let _ = self.child.kill();
        let death = Death { status: self.child.wait().ok(), error };
        tracing::warn!(status = death.status.map(tracing::field::display), "a worker for scripts has ended");
        death
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
        self.books.workers.fetch_sub(1, Ordering::Relaxed);
        self.books.lost.fetch_add(u64::from(!self.is_usable), Ordering::Relaxed);
    }
}

/// Returns the worker, the socket for its requests, and that of its replies.
fn spawn() -> io::Result<(Child, Socket, Socket)> {
    let (requests, their_requests) = UnixStream::pair()?;
    let (replies, their_replies) = UnixStream::pair()?;
    requests.set_write_timeout(Some(SILENCE))?;
    replies.set_read_timeout(Some(SILENCE))?;
    // This link still leads to our executable after an update has replaced its file.
    let program = Some(PathBuf::from("/proc/self/exe")).filter(|link| link.exists());
    let child = Command::new(program.map_or_else(std::env::current_exe, Ok)?)
        .arg0(NAME)
        .env_clear()
        .envs(INHERITED.iter().filter_map(|name| Some((name, std::env::var_os(name)?))))
        .env(VARIABLE, "1")
        // The C library then gives QuickJS the same dates on every machine.
        .env("TZ", "UTC0")
        .stdin(OwnedFd::from(their_replies))
        .stdout(OwnedFd::from(their_requests))
        .stderr(Stdio::null())
        // Ctrl-C goes only to the node, which finishes its commands.
        .process_group(0)
        .spawn()?;
    Ok((child, Socket(requests), Socket(replies)))
}

impl Socket {
    fn patiently(&self, mut transfer: impl FnMut(&UnixStream) -> io::Result<usize>) -> io::Result<usize> {
        for _ in 0..SILENCES_MAX {
            match transfer(&self.0) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                result => return result,
            }
        }
        Err(io::ErrorKind::TimedOut.into())
    }
}

impl Read for Socket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.patiently(|mut stream| stream.read(buffer))
    }
}

impl Write for Socket {
    fn write(&mut self, buffer: &[u8]) -> io::Result<usize> {
        self.patiently(|mut stream| stream.write(buffer))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl fmt::Display for Death {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let signal = self.status.and_then(|status| status.signal()).and_then(Signal::from_named_raw);
        match (self.status, signal) {
            _ if self.error.kind() == io::ErrorKind::TimedOut => f.write_str("its worker has stopped answering"),
            (_, Some(Signal::SEGV | Signal::BUS)) => f.write_str(
                "it has crashed the engine, probably by a very deep recursion in built-in functions, such as a chain of \
                 thousands of iterators",
            ),
            (Some(status), _) => write!(f, "its worker has ended with {status}"),
            (None, _) => write!(f, "its worker has failed: {}", self.error),
        }
    }
}
