//! The main function of a jq worker, and its protocol. A worker is this program, started again with a socket as its standard input.
//! It limits itself, answers requests until the socket is closed, and has neither secrets nor state that must survive.
//!
//! A message is its length in eight little-endian bytes, and then JSON. Both ends are always the same executable.

use std::borrow::Cow;
use std::collections::HashMap;
use std::io::{self, BufReader, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::program::Program;
use super::{Dialect, OUTPUT_BYTES_MAX, Outline};
use crate::driver::Json;

/// The first argument of a worker.
pub(crate) const ARGUMENT: &str = "jq-worker";
/// A worker that has this environment variable gets the [`LARGE`] limits.
pub(super) const LARGE_VARIABLE: &str = "BERTH_JQ_LARGE";
pub(super) const STACK_BYTES: usize = 16 << 20;
/// Enough for nearly all records. The others get a second attempt with the large limits. All workers together fit into the 1 GiB
/// that the chart gives a pod.
pub(super) const USUAL: Limits = Limits { memory_bytes: 64 << 20, seconds: 1 };
pub(super) const LARGE: Limits = Limits { memory_bytes: 384 << 20, seconds: if cfg!(test) { 1 } else { 10 } };
/// Limit on the compiled programs that a worker keeps.
const PROGRAMS_MAX: usize = 256;

#[derive(Clone, Copy)]
pub(super) struct Limits {
    /// In addition to what the worker has at its start.
    pub(super) memory_bytes: u64,
    /// Processor time for each input, so that a busy or frozen machine fails no record.
    pub(super) seconds: u64,
}

/// A request without inputs only compiles the program.
#[derive(Serialize, Deserialize)]
pub(super) struct Request<'a> {
    pub(super) code: Cow<'a, str>,
    pub(super) dialect: Dialect,
    #[serde(borrow)]
    pub(super) inputs: Vec<&'a RawValue>,
}

/// Each input's reply is sent at once, so that the parent knows at which one a worker has died.
#[derive(Serialize, Deserialize)]
pub(super) enum Reply {
    Compiled(Outline),
    Outputs(Vec<Json>),
    Failed(String),
    /// Ends every answer. It comes before the last input if the outputs so far are large.
    End,
}

pub(super) fn send(mut socket: &UnixStream, message: &impl Serialize) -> io::Result<()> {
    let mut bytes = vec![0; 8];
    serde_json::to_writer(&mut bytes, message)?;
    let length = bytes.len() as u64 - 8;
    bytes[..8].copy_from_slice(&length.to_le_bytes());
    socket.write_all(&bytes)
}

pub(super) fn receive(socket: &mut impl Read) -> io::Result<Vec<u8>> {
    let (mut length, mut bytes) = ([0; 8], Vec::new());
    socket.read_exact(&mut length)?;
    socket.take(u64::from_le_bytes(length)).read_to_end(&mut bytes)?;
    Ok(bytes)
}

pub(crate) fn serve() -> io::Result<()> {
    let limits = if std::env::var_os(LARGE_VARIABLE).is_some() { LARGE } else { USUAL };
    let socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    // Standard error is a pipe that is read only after the worker's end.
    std::panic::set_hook(Box::new(|_| {}));
    let thread = std::thread::Builder::new().stack_size(STACK_BYTES).spawn(move || {
        limit(Resource::Core, 0)?;
        limit_memory(limits.memory_bytes)?;
        answer_all(&socket, limits)
    })?;
    thread.join().unwrap_or_else(|_| std::process::abort())
}

fn answer_all(socket: &UnixStream, limits: Limits) -> io::Result<()> {
    let (mut requests, mut programs) = (BufReader::new(socket), HashMap::new());
    loop {
        let bytes = match receive(&mut requests) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(()),
            bytes => bytes?,
        };
        limit_time(limits.seconds)?;
        let Request { code, dialect, inputs } = serde_json::from_slice(&bytes)?;
        if programs.len() == PROGRAMS_MAX {
            programs.clear();
        }
        match programs.entry((code.to_string(), dialect)).or_insert_with(|| Program::compile(&code, dialect)) {
            Err(cause) => send(socket, &Reply::Failed(cause.clone()))?,
            Ok(_) if inputs.is_empty() => send(socket, &Reply::Compiled(Outline::of(&code)))?,
            Ok(program) => answer(socket, program, &inputs, limits)?,
        }
        send(socket, &Reply::End)?;
    }
}

fn answer(socket: &UnixStream, program: &Program, inputs: &[&RawValue], limits: Limits) -> io::Result<()> {
    let mut bytes = 0;
    for input in inputs {
        limit_time(limits.seconds)?;
        let outputs = program.run(input);
        bytes += outputs.iter().flatten().map(|output| size_of::<Json>() + output.get().len()).sum::<usize>();
        send(socket, &outputs.map_or_else(Reply::Failed, Reply::Outputs))?;
        if bytes >= OUTPUT_BYTES_MAX {
            break;
        }
    }
    Ok(())
}

/// The kernel counts whole seconds of the process, so an input gets up to one more.
fn limit_time(seconds: u64) -> io::Result<()> {
    limit(Resource::Cpu, clock_gettime(ClockId::ProcessCPUTime).tv_sec.unsigned_abs() + 1 + seconds)
}

/// Only Linux applies the limit on data to mapped memory.
fn limit_memory(bytes: u64) -> io::Result<()> {
    if !cfg!(target_os = "linux") {
        return Ok(());
    }
    // If the machine runs out of memory first, the kernel should end the worker and not its parent.
    let _ = std::fs::write("/proc/self/oom_score_adj", "1000");
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let kibibytes =
        status.lines().find_map(|line| line.strip_prefix("VmData:")?.split_whitespace().next()?.parse().ok());
    limit(Resource::Data, bytes + 1024 * kibibytes.unwrap_or(0_u64))
}

fn limit(resource: Resource, value: u64) -> io::Result<()> {
    let maximum = getrlimit(resource).maximum;
    Ok(setrlimit(resource, Rlimit { current: Some(value.min(maximum.unwrap_or(u64::MAX))), maximum })?)
}
