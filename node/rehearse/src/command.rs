//! `rehearse` as a process: its threads, signals, output and exit code.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind, Write};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::ExitCode;

use berth_node_entity::Registry;
use berth_node_shard::kinds::ConfiguredIndex;
use berth_shared::process::cause::in_one_line;
use berth_shared::seam::Seams;
use berth_shared::telemetry;
use parking_lot::Mutex;
use tokio::signal::unix::{SignalKind, signal};

use crate::{Archive, Arguments, Error, Scripts, Verdict, rehearsal, rehearse, serve};

/// The release that is rehearsed.
#[derive(Clone, Debug, Default)]
pub struct Release {
    /// The kinds and indexes that its nodes would have.
    pub kinds: Registry,
    /// The indexes in its configuration, whose kinds may be deployed ones.
    pub indexes: Vec<ConfiguredIndex>,
    /// Set to rehearse a deployment instead of the program. Only the kinds of scripts are then checked.
    pub scripts: Option<Scripts>,
    /// The archive in its configuration.
    pub archive: Archive,
}

/// Runs the subcommand, and prints its result. Call it outside of any runtime.
pub fn run(arguments: &Arguments, release: &Release, seams: &Seams) -> Verdict {
    let hook = (!arguments.show_values).then(std::panic::take_hook);
    if hook.is_some() {
        hide_messages_of_panics();
    }
    let ended = catch_unwind(AssertUnwindSafe(|| match arguments.fold {
        true => serve(&release.kinds, io::stdin().lock(), io::stdout()).map(|()| Verdict::Passed),
        false => run_and_print(arguments, release, seams),
    }));
    // The hook has reported a panic.
    let verdict = ended.unwrap_or(Ok(Verdict::Incomplete));
    hook.into_iter().for_each(std::panic::set_hook);
    verdict.unwrap_or_else(|error| Verdict::cannot_start(&error))
}

/// Waits for a signal that would end the process. After [`run`], none of them does that by itself.
pub async fn interrupted() -> Error {
    match [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()].map(signal) {
        [Ok(mut interrupt), Ok(mut terminate), Ok(mut hang_up)] => tokio::select! {
            _ = interrupt.recv() => Error::Interrupted,
            _ = terminate.recv() => Error::Interrupted,
            _ = hang_up.recv() => Error::Interrupted,
        },
        [Err(error), ..] | [_, Err(error), _] | [.., Err(error)] => Error::system("listen for signals")(error),
    }
}

impl Verdict {
    /// Prints why nothing could be checked.
    pub fn cannot_start(error: &(dyn std::error::Error + 'static)) -> Self {
        eprintln!("rehearse: {}", in_one_line(error));
        Self::Incomplete
    }
}

impl From<Verdict> for ExitCode {
    fn from(verdict: Verdict) -> Self {
        Self::from(verdict as u8)
    }
}

fn run_and_print(arguments: &Arguments, release: &Release, seams: &Seams) -> Result<Verdict, Error> {
    // A restore would start dozens of threads, and the allocator keeps freed memory for each.
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    let runtime = runtime.worker_threads(1).max_blocking_threads(rehearsal::threads() + 1).enable_all().build();
    let runtime = runtime.map_err(Error::system("start threads"))?;
    let outcome = runtime.block_on(async {
        // A restore warns if it leaves writes out. This fails only if the caller has set up logs already.
        let logs = telemetry::Config { filter: "warn".to_owned(), ..telemetry::Config::default() };
        let _logs = telemetry::init(&logs, "berth", "rehearse", seams).await;
        tokio::select! {
            biased;
            error = interrupted() => Err(error),
            outcome = rehearse(arguments, release, seams) => outcome,
        }
    });
    // A kind may be in an endless loop.
    runtime.shutdown_background();
    let outcome = outcome?;
    let mut out = io::stdout().lock();
    match out.write_all(outcome.text.as_bytes()).and_then(|()| out.flush()) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => Err(Error::system("write the output")(error)),
        _ => Ok(outcome.verdict),
    }
}

/// The message of a panic may quote a stored value, and a kind may panic a million times. So each place is named once.
fn hide_messages_of_panics() {
    let seen = Mutex::new(BTreeSet::new());
    std::panic::set_hook(Box::new(move |panic| {
        let place = panic.location().map_or_default(ToString::to_string);
        if seen.lock().insert(place.clone()) {
            eprintln!("rehearse: a panic at {place}; --show-values shows its message");
        }
    }));
}
