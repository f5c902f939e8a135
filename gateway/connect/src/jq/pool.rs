//! The jq workers of this process. A few with small limits are kept and shared. If one dies, its record is tried alone in a new
//! worker with the large limits, and only that attempt can blame the record. One such attempt runs at a time, which bounds the
//! memory of all workers together and leaves the shared ones to other records.

use std::io::{self, BufReader, Read};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use rustix::process::Signal;

use super::Unavailable;
use super::worker::{self, LARGE, LARGE_VARIABLE, Reply, Request, STACK_BYTES};

/// Limit on the shared workers.
pub(crate) const WORKERS_MAX: usize = 4;
/// A worker that is silent for this long has been stopped by somebody.
const SILENCE_MAX: Duration = Duration::from_secs(300);
/// A test executable becomes a worker by running one of its tests.
const ARGUMENTS: &[&str] = match cfg!(test) {
    true => &["--exact", "jq::tests::serve", "--ignored", "--nocapture"],
    false => &[worker::ARGUMENT],
};
/// Workers get no other variables of ours, because those hold secrets.
const INHERITED: [&str; 3] = ["TZ", "TZDIR", "LD_LIBRARY_PATH"];

static POOL: Mutex<Pool> = Mutex::new(Pool { idle: Vec::new(), busy: 0 });
static FREED: Condvar = Condvar::new();
static LARGE_TURN: Mutex<()> = Mutex::new(());

struct Pool {
    idle: Vec<Worker>,
    busy: usize,
}

/// It is killed when it is dropped.
struct Worker {
    child: Child,
    socket: BufReader<UnixStream>,
}

/// Returns the replies for at least the first input, or one reply if there is no input.
pub(super) fn ask(request: &Request<'_>) -> Result<Vec<Reply>, Unavailable> {
    let mut replies = Vec::new();
    if ask_shared(request, &mut replies).is_err() && replies.len() < request.inputs.len().max(1) {
        let inputs = request.inputs.get(replies.len()).copied().into_iter().collect();
        replies.push(ask_alone(&Request { code: request.code.clone(), dialect: request.dialect, inputs })?);
    }
    Ok(replies)
}

fn ask_shared(request: &Request<'_>, replies: &mut Vec<Reply>) -> io::Result<()> {
    let idle = {
        let mut pool = POOL.lock();
        FREED.wait_while(&mut pool, |pool| pool.busy == WORKERS_MAX);
        pool.busy += 1;
        pool.idle.pop()
    };
    let worker = idle.map_or_else(|| Worker::start(false), Ok);
    let worker = worker.and_then(|mut worker| worker.ask(request, replies).map(|()| worker));
    let mut pool = POOL.lock();
    pool.busy -= 1;
    FREED.notify_one();
    worker.map(|worker| pool.idle.push(worker))
}

fn ask_alone(request: &Request<'_>) -> Result<Reply, Unavailable> {
    let _turn = LARGE_TURN.lock();
    let mut worker = Worker::start(true).map_err(|error| Unavailable(error.to_string()))?;
    let mut replies = Vec::new();
    match (worker.ask(request, &mut replies), replies.pop()) {
        (_, Some(reply)) => Ok(reply),
        (Ok(()), None) => Err(Unavailable::unanswered()),
        (Err(error), None) => worker.exceeded_limit(&error).map(|cause| Reply::Failed(format!("jq: {cause}"))),
    }
}

impl Worker {
    fn start(is_large: bool) -> io::Result<Self> {
        let (ours, theirs) = UnixStream::pair()?;
        ours.set_read_timeout(Some(SILENCE_MAX))?;
        ours.set_write_timeout(Some(SILENCE_MAX))?;
        // This link still leads to our executable after an update has replaced its file.
        let program = Some(PathBuf::from("/proc/self/exe")).filter(|link| link.exists());
        let child = Command::new(program.map_or_else(std::env::current_exe, Ok)?)
            .arg0("berth-connect")
            .args(ARGUMENTS)
            .env_clear()
            .envs(INHERITED.iter().filter_map(|name| Some((name, std::env::var_os(name)?))))
            .envs(is_large.then_some((LARGE_VARIABLE, "1")))
            // The allocator would reserve 1 GiB before the limit is set.
            .env("MIMALLOC_ARENA_RESERVE", "32MiB")
            .stdin(OwnedFd::from(theirs))
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            // Ctrl-C goes only to the parent, which finishes its pages.
            .process_group(0)
            .spawn()?;
        Ok(Self { child, socket: BufReader::with_capacity(64 << 10, ours) })
    }

    fn ask(&mut self, request: &Request<'_>, replies: &mut Vec<Reply>) -> io::Result<()> {
        worker::send(self.socket.get_ref(), request)?;
        loop {
            match serde_json::from_slice(&worker::receive(&mut self.socket)?)? {
                Reply::End => return Ok(()),
                reply => replies.push(reply),
            }
        }
    }

    /// Tells why the worker has died. A signal from outside is not the record's fault.
    fn exceeded_limit(mut self, error: &io::Error) -> Result<String, Unavailable> {
        // A process closes its socket only after its status is settled.
        let _ = self.child.kill();
        let status = self.child.wait().map_err(|error| Unavailable(error.to_string()))?;
        let mut said = String::new();
        if let Some(errors) = self.child.stderr.take() {
            let _ = errors.take(1000).read_to_string(&mut said);
        }
        match status.signal().and_then(Signal::from_named_raw) {
            Some(Signal::XCPU) => Ok(format!("the program needs more than {} s of processor time", LARGE.seconds)),
            Some(Signal::ABORT) if said.contains("memory allocation") => {
                Ok(format!("the program needs more than {} MiB of memory", LARGE.memory_bytes >> 20))
            }
            Some(Signal::ABORT) if said.contains("overflowed its stack") => {
                Ok(format!("the program or a value is nested too deeply for a stack of {} MiB", STACK_BYTES >> 20))
            }
            Some(Signal::ABORT | Signal::SEGV) => Ok("the interpreter failed".to_owned()),
            _ => Err(Unavailable(format!("{error}; it has ended with {status}. {}", said.trim()))),
        }
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
