//! Notes which commands have taken effect, so that a random test can name the others. Pure.

use std::collections::BTreeSet;

use crate::erased::{Command, Kind};
use crate::family::RunStep;

/// A kind and one of its commands. That of a timer in Rust may have no name.
pub(super) type Success = (&'static str, Option<&'static str>);

/// The commands that one decision has run on relatives.
#[derive(Default)]
pub(super) struct Runs {
    /// Those that are accepted or have not ended, in the order of their beginnings.
    commands: Vec<Success>,
    /// The places of those that have not ended.
    open: Vec<usize>,
}

impl Runs {
    pub(super) fn note(&mut self, step: RunStep<'_>) {
        match step {
            RunStep::Began { kind, command, .. } => {
                self.open.push(self.commands.len());
                self.commands.push((kind.name(), kind.declared_command(command)));
            }
            RunStep::Accepted => _ = self.open.pop(),
            // The commands that it has run are void too.
            _ => self.commands.truncate(self.open.pop().unwrap_or_default()),
        }
    }

    /// Adds them and the decision's own command, once that is committed.
    pub(super) fn commit(self, kind: &dyn Kind, command: &Command, successes: &mut BTreeSet<Success>) {
        successes.extend(self.commands);
        successes.insert((kind.name(), kind.find_name(command)));
    }
}
