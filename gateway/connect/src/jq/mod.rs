//! Runs jq programs in worker processes, whose stack, memory and processor time the kernel limits. So a record or program that
//! exceeds a limit ends only its worker, and fails by itself. All calls block.
//!
//! `pool` starts the workers, and `worker` is their main function. The other modules run only in a worker: `program` drives the
//! library jaq, and `rewrite`, `natives` and `definitions.jq` correct it where it differs from jq.

mod inputs;
mod local;
mod natives;
mod numbers;
mod outline;
mod paths;
mod pool;
mod program;
mod regex;
mod rewrite;
mod size;
#[cfg(test)]
mod tests;
mod worker;

use std::collections::VecDeque;

pub(crate) use inputs::Inputs;
pub(crate) use outline::{Members, Outline};
pub(crate) use pool::WORKERS_MAX;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
pub(crate) use worker::{ARGUMENT as WORKER_ARGUMENT, serve};
use worker::{Reply, Request};

use crate::driver::{Error, Json};

/// Limit on all outputs for one input.
pub(crate) const OUTPUT_BYTES_MAX: usize = 4 << 20;
/// A request to a worker ends once its inputs have this many bytes.
const REQUEST_BYTES: usize = 1 << 20;

/// All outputs for one input, or the first error.
pub(crate) type Outputs = Result<Vec<Json>, String>;

/// A program that is known to compile.
pub(crate) struct Jq {
    code: String,
    dialect: Dialect,
    outline: Outline,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Dialect {
    Jq,
    /// The library without our corrections, as in releases 0.1.0 and 0.1.1. Their imports have stored digests of its outputs, so
    /// those must never change.
    Jaq,
}

/// A failure of the workers for which no record is to blame.
#[derive(Clone, Debug, thiserror::Error)]
#[error("cannot run jq in a worker process: {0}")]
pub(crate) struct Unavailable(String);

/// The results for a list of inputs. They are calculated a few megabytes at a time.
pub(crate) struct Runs<'a> {
    jq: &'a Jq,
    /// The inputs after those of `ready`.
    inputs: &'a [&'a RawValue],
    ready: VecDeque<Outputs>,
}

impl Jq {
    pub(crate) fn compile(code: &str) -> Result<Self, String> {
        Self::in_dialect(code, Dialect::Jq)
    }

    pub(crate) fn in_dialect(code: &str, dialect: Dialect) -> Result<Self, String> {
        let request = Request { code: code.into(), dialect, inputs: Vec::new() };
        match pool::ask(&request).map_err(|error| error.to_string())?.pop() {
            Some(Reply::Compiled(outline)) => Ok(Self { code: code.to_owned(), dialect, outline }),
            Some(Reply::Failed(cause)) => Err(cause),
            _ => Err(Unavailable::unanswered().to_string()),
        }
    }

    pub(crate) fn code(&self) -> &str {
        &self.code
    }

    pub(crate) fn dialect(&self) -> Dialect {
        self.dialect
    }

    pub(crate) fn outline(&self) -> &Outline {
        &self.outline
    }

    pub(crate) fn run(&self, input: &RawValue) -> Result<Outputs, Unavailable> {
        self.run_each(&[input]).next()
    }

    pub(crate) fn run_each<'a>(&'a self, inputs: &'a [&'a RawValue]) -> Runs<'a> {
        Runs { jq: self, inputs, ready: VecDeque::new() }
    }
}

impl Runs<'_> {
    /// Returns the result for the next input, of which there must be one.
    pub(crate) fn next(&mut self) -> Result<Outputs, Unavailable> {
        if self.ready.is_empty() {
            let mut bytes = 0;
            let fits = |input: &&RawValue| {
                bytes += input.get().len();
                bytes - input.get().len() < REQUEST_BYTES
            };
            let inputs = self.inputs.iter().copied().take_while(fits).collect();
            for reply in pool::ask(&Request { code: self.jq.code.as_str().into(), dialect: self.jq.dialect, inputs })? {
                self.ready.push_back(match reply {
                    Reply::Outputs(outputs) => Ok(outputs),
                    Reply::Failed(cause) => Err(cause),
                    Reply::Compiled(_) | Reply::End => return Err(Unavailable::unanswered()),
                });
            }
            self.inputs = &self.inputs[self.ready.len()..];
        }
        self.ready.pop_front().ok_or_else(Unavailable::unanswered)
    }

    /// Passes over so many inputs.
    pub(crate) fn skip(&mut self, count: usize) {
        let calculated = count.min(self.ready.len());
        self.ready.drain(..calculated);
        self.inputs = &self.inputs[count - calculated..];
    }
}

impl Unavailable {
    fn unanswered() -> Self {
        Self("it has not answered the request".to_owned())
    }
}

impl From<Unavailable> for Error {
    fn from(error: Unavailable) -> Self {
        Self::Outage(error.to_string())
    }
}
