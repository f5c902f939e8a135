//! Writes the log on a thread of its own, so that no request waits for a full pipe or a paused terminal.
//!
//! The queue of `tracing-appender` does not fit here: its limit counts lines of any length, and when it is full, it
//! drops an audit line as readily as a debug line.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::collections::VecDeque;
use std::io::{self, ErrorKind, Write};
use std::panic::{self, PanicHookInfo};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;

use super::{AUDIT, Loss};
use crate::running;

/// Each [`Rank`] may fill this much more of the queue than the one below it, which makes 4 MiB in all.
const SHARE_BYTES: usize = 1 << 20;
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause before another write to a full output that its other users have made non-blocking.
const RETRY_PAUSE: Duration = Duration::from_millis(10);

static OF_PROCESS: OnceLock<LogQueue> = OnceLock::new();

/// Waits for at most a second until the log is written. Call it before the process ends without unwinding.
pub fn flush_log() {
    if let Some(queue) = OF_PROCESS.get() {
        queue.flush();
    }
}

/// Prints a line to standard error after the rest of the log. Unlike `eprintln!`, it waits for at most a second, so a
/// log that nobody reads cannot keep a failed process alive.
pub fn print_last_line(line: &str) {
    match OF_PROCESS.get() {
        Some(queue) => queue.push(Rank::Warning, format!("{line}\n").into_bytes()),
        None => drop(writeln!(io::stderr(), "{line}")),
    }
    flush_log();
}

/// The lines that wait to be written. Clones share them.
#[derive(Clone, Debug, Default)]
pub(super) struct LogQueue(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    state: Mutex<State>,
    line_queued: Condvar,
    line_finished: Condvar,
}

#[derive(Debug, Default)]
struct State {
    lines: VecDeque<(Rank, Vec<u8>)>,
    /// Includes the line that is being written.
    bytes: usize,
    queued: u64,
    finished: u64,
    /// A flush has timed out. No other one waits until the queue has been empty again.
    is_stalled: bool,
    /// The process may end at any moment, so each line is flushed.
    is_ending: bool,
}

/// A filling queue refuses the lowest rank first. The value is the number of shares that the rank may fill.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rank {
    Debug = 1,
    Info = 2,
    Warning = 3,
    Audit = 4,
}

/// Queues each write as one line, which is how `tracing_subscriber` writes them.
pub(super) struct LineWriter<'a>(&'a LogQueue, Rank);

impl LogQueue {
    /// Starts the thread, which runs until the process ends.
    pub(super) fn start(output: impl Write + Send + 'static) -> io::Result<Self> {
        let queue = Self::default();
        let drained = queue.clone();
        #[expect(clippy::disallowed_methods, reason = "the log outlives every runtime, and is never simulated")]
        std::thread::Builder::new().name("berth-log".to_owned()).spawn(move || drained.write_to(output))?;
        Ok(queue)
    }

    /// Makes this the log of the process. It also takes the messages of panics, unless the program has its own hook.
    pub(super) fn install(&self) {
        let queue = OF_PROCESS.get_or_init(|| self.clone());

        // Taking a hook restores the default one, so the two are the same unless the program has set its own.
        let (previous, default) = (panic::take_hook(), panic::take_hook());
        let own_hook = (!std::ptr::eq(&raw const *previous, &raw const *default)).then_some(previous);
        panic::set_hook(Box::new(move |panic| {
            if own_hook.is_none() {
                queue.push(Rank::Warning, describe(panic).into_bytes());
            }
            // A kind's panic fails only its command, and other commands are waiting for this thread.
            if !running::is_in_kind() || cfg!(panic = "abort") {
                queue.flush();
            }
            if let Some(hook) = &own_hook {
                hook(panic);
            }
        }));
    }

    /// Flushes the queue, now and after each further line.
    pub(super) fn end(&self) {
        self.0.state.lock().is_ending = true;
        self.flush();
    }

    fn push(&self, rank: Rank, line: Vec<u8>) {
        let mut state = self.0.state.lock();
        if state.bytes + line.len() > rank as usize * SHARE_BYTES {
            rank.loss().count(1);
            return;
        }
        state.bytes += line.len();
        state.queued += 1;
        state.lines.push_back((rank, line));
        let is_ending = state.is_ending;
        drop(state);

        self.0.line_queued.notify_one();
        if is_ending {
            self.flush();
        }
    }

    fn flush(&self) {
        let mut state = self.0.state.lock();
        let queued = state.queued;
        let is_pending = |state: &mut State| state.finished < queued && !state.is_stalled;
        self.0.line_finished.wait_while_for(&mut state, is_pending, FLUSH_TIMEOUT);
        state.is_stalled |= state.finished < queued;
    }

    fn write_to(&self, mut output: impl Write) {
        loop {
            let mut state = self.0.state.lock();
            self.0.line_queued.wait_while(&mut state, |state| state.lines.is_empty());
            let Some((rank, line)) = state.lines.pop_front() else { continue };
            drop(state);

            // One write per line keeps the lines whole if several processes share a pipe.
            if write_patiently(&mut output, &line).is_err() {
                rank.loss().count(1);
            }

            let mut state = self.0.state.lock();
            state.bytes -= line.len();
            state.finished += 1;
            state.is_stalled &= !state.lines.is_empty();
            self.0.line_finished.notify_all();
        }
    }
}

fn write_patiently(output: &mut impl Write, mut rest: &[u8]) -> io::Result<()> {
    while !rest.is_empty() {
        match output.write(rest) {
            Ok(0) => return Err(ErrorKind::WriteZero.into()),
            Ok(written) => rest = &rest[written..],
            #[expect(clippy::disallowed_methods, reason = "the log's own thread has no runtime")]
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {
                std::thread::sleep(RETRY_PAUSE);
            }
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Describes a panic as Rust's default hook does.
fn describe(panic: &PanicHookInfo<'_>) -> String {
    let (thread, backtrace) = (std::thread::current(), Backtrace::capture());
    let name = thread.name().unwrap_or("<unnamed>");
    // A kind's message may quote data. In development, the report of the decision has it.
    let panic = match panic.location().filter(|_| running::is_in_kind()) {
        Some(place) => format!("panicked at {place} in a kind; only development shows the message"),
        None => panic.to_string(),
    };
    match backtrace.status() {
        BacktraceStatus::Captured => format!("thread '{name}' {panic}\nstack backtrace:\n{backtrace}"),
        _ => format!("thread '{name}' {panic}\n"),
    }
}

impl Rank {
    fn loss(self) -> Loss {
        if self == Self::Audit { Loss::Audit } else { Loss::Lines }
    }
}

impl<'a> MakeWriter<'a> for LogQueue {
    type Writer = LineWriter<'a>;

    fn make_writer(&'a self) -> LineWriter<'a> {
        LineWriter(self, Rank::Info)
    }

    fn make_writer_for(&'a self, about: &Metadata<'_>) -> LineWriter<'a> {
        let rank = match *about.level() {
            _ if about.target() == AUDIT => Rank::Audit,
            Level::ERROR | Level::WARN => Rank::Warning,
            Level::INFO => Rank::Info,
            _ => Rank::Debug,
        };
        LineWriter(self, rank)
    }
}

impl Write for LineWriter<'_> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.0.push(self.1, line.to_vec());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader};
    use std::os::unix::net::UnixStream;

    use super::*;

    #[test]
    fn floods_leave_room_for_higher_ranks() {
        // Without its thread, the queue is like a log that nobody reads.
        let queue = LogQueue::default();
        let subscriber = tracing_subscriber::fmt().with_max_level(Level::DEBUG).with_writer(queue.clone()).finish();
        let (text, lines, audit) = ("x".repeat(SHARE_BYTES / 4 - 1000), Loss::Lines.total(), Loss::Audit.total());

        tracing::subscriber::with_default(subscriber, || {
            (0..6).for_each(|_| tracing::debug!("{text}"));
            (0..6).for_each(|_| tracing::info!("{text}"));
            (0..6).for_each(|_| tracing::error!("{text}"));
            (0..6).for_each(|_| tracing::info!(target: AUDIT, "{text}"));
        });

        let kept: Vec<_> = queue.0.state.lock().lines.iter().map(|(rank, _)| *rank).collect();
        assert_eq!(kept, [[Rank::Debug; 4], [Rank::Info; 4], [Rank::Warning; 4], [Rank::Audit; 4]].concat());
        // Other tests of this process may lose lines too.
        assert!(Loss::Lines.total() >= lines + 6 && Loss::Audit.total() >= audit + 2);
    }

    #[test]
    fn a_stalled_log_resumes_in_order() {
        let (output, input) = UnixStream::pair().unwrap();
        output.set_nonblocking(true).unwrap();
        let queue = LogQueue::start(output).unwrap();
        let lines: Vec<_> = (0..200).map(|number| format!("{number:010000}")).collect();

        lines.iter().for_each(|line| queue.push(Rank::Info, format!("{line}\n").into_bytes()));
        queue.flush();
        assert!(queue.0.state.lock().is_stalled);

        assert!(BufReader::new(input).lines().take(200).map(Result::unwrap).eq(lines));
    }
}
