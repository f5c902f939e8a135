//! The messages between a node and a worker. Each is its length in four little-endian bytes, and then postcard. Both ends are
//! always the same executable, so there are no versions.

use std::borrow::Cow;
use std::io::{self, Read};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use berth_node_entity::script::{Code, Guess, Invocation, Note, Options, Ran};

use super::kept::Sent;
use crate::calls::Exchange;
use crate::log::Line;

/// A buffer that has grown beyond this is freed after its message.
pub(super) const KEPT_BYTES_MAX: usize = 256 * 1024;

/// The answer to each ends with [`Reply::Done`] or [`Reply::Paused`], except that `Add`, `Learn`, `Forget`, `Guess` and `Answer` have none.
#[derive(Serialize, Deserialize)]
pub(super) enum Request<'a> {
    /// The first one.
    Begin(Options),
    /// Gives the worker code that it has said to lack.
    Add(Cow<'a, Code>),
    Describe(Cow<'a, Code>),
    /// Evaluates the modules of the code with this id.
    Load(u128),
    /// Gives the worker states for its guesses. Like the next two, it never comes while a decision is paused.
    Learn(#[serde(borrow)] Vec<Note<'a>>),
    /// Drops all states that the worker keeps.
    Forget,
    /// Allows guesses from those states for the first invocation of the next `Invoke`.
    Guess,
    /// The exchanges are those that the first invocation has had in a worker that was lost. While a decision is paused, the first
    /// invocation runs on top of it, and the others are left out.
    Invoke(u128, #[serde(borrow)] Vec<Invocation<'a>>, Cow<'a, [Exchange]>),
    /// Runs a decision on top of the innermost paused one, which waits for its reply.
    InvokeAwaited(#[serde(borrow)] Invocation<'a>),
    /// Lets the innermost paused decision go on, or ends it.
    Resume(Option<Sent<'a>>),
    /// Runs a module as a program of tests.
    Program(Cow<'a, Code>, &'a str),
    /// The result of a [`Reply::Question`].
    Answer(Result<String, String>),
}

#[derive(Serialize, Deserialize)]
pub(super) enum Reply {
    Ran(Ran),
    /// A decision waits. The output is its call of `run` or `read`.
    Paused(Ran),
    /// After the next `Done` or `Paused`, the worker has not waited, but gone on as if this request had come.
    Guessed(Guess),
    /// The answer to a [`Request::Resume`] if no decision is paused.
    Idle,
    /// The worker does not have the code.
    Lacks,
    Log(Line),
    /// A script has logged this many lines more than were sent.
    Unsent(u64),
    /// A program has called its host.
    Question(String),
    /// The worker is busy. It has used this much processor time since its start, as in the next two.
    Alive(Duration),
    Done(Duration),
    /// Like `Done`, but the worker exits.
    Last(Duration),
}

pub(super) fn encode(message: &impl Serialize, buffer: &mut Vec<u8>) -> io::Result<()> {
    let start = buffer.len();
    buffer.extend_from_slice(&[0; 4]);
    postcard::to_extend(message, buffer).map_err(io::Error::other)?;
    let length = u32::try_from(buffer.len() - start - 4).map_err(io::Error::other)?;
    buffer[start..start + 4].copy_from_slice(&length.to_le_bytes());
    Ok(())
}

/// The message may borrow from `buffer`.
pub(super) fn receive<'a, T: Deserialize<'a>>(socket: &mut impl Read, buffer: &'a mut Vec<u8>) -> io::Result<T> {
    empty(buffer);
    let mut length = [0; 4];
    socket.read_exact(&mut length)?;
    buffer.resize(u32::from_le_bytes(length) as usize, 0);
    socket.read_exact(buffer)?;
    postcard::from_bytes(buffer).map_err(io::Error::other)
}

pub(super) fn empty(buffer: &mut Vec<u8>) {
    buffer.clear();
    buffer.shrink_to(KEPT_BYTES_MAX);
}
