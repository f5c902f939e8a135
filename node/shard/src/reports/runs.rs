//! The commands that a decision has run on its relatives. Each gets a report when that of the whole command is closed,
//! so a run that is repeated, for example after a relative was loaded, counts once.

use berth_node_entity::family::RunStep;
use berth_shared::key::EntityKey;
use berth_shared::kind_log::Line;
use berth_shared::problem::Code;
use berth_shared::seam::BootInstant;
use berth_shared::views::activity_view::{Cause, Outcome, Times};

use super::UNKNOWN;
use super::closed::Closed;

#[derive(Default)]
pub(super) struct Runs {
    /// In the order of their beginnings. Bounded by the limit on the runs of a command.
    all: Vec<Run>,
    /// The place of the latest one that has not ended.
    innermost: Option<usize>,
}

pub(super) struct Run {
    /// The place of the run that has asked for this one.
    parent: Option<usize>,
    key: EntityKey,
    kind: &'static str,
    is_script: bool,
    pub(super) command: &'static str,
    began: BootInstant,
    ended: BootInstant,
    ending: (Outcome, Option<&'static str>),
    pub(super) lines: Vec<Line>,
}

impl Runs {
    pub(super) fn innermost(&mut self) -> Option<&mut Run> {
        self.all.get_mut(self.innermost?)
    }

    pub(super) fn note(&mut self, step: RunStep<'_>, now: BootInstant) {
        let ending = match step {
            RunStep::Began { key, kind, command } => {
                let parent = self.innermost.replace(self.all.len());
                return self.all.push(Run {
                    parent,
                    key: key.clone(),
                    kind: kind.name(),
                    is_script: kind.script().is_some(),
                    command: kind.declared_command(command).unwrap_or(UNKNOWN),
                    began: now,
                    ended: now,
                    ending: (Outcome::Unknown, None),
                    lines: Vec::new(),
                });
            }
            RunStep::Accepted => (Outcome::Ok, None),
            RunStep::Rejected { reason } => (Outcome::Rejected, Some(reason)),
            RunStep::Failed => (Outcome::Failed, Some(Code::Internal.as_str())),
            RunStep::Interrupted => (Outcome::Refused, Some("interrupted")),
        };

        let Some(run) = self.innermost() else { return };
        (run.ended, run.ending) = (now, ending);
        self.innermost = run.parent;
    }

    /// Each report comes with the place of its parent among them. `whole` is that of the command.
    pub(super) fn reports<'a>(&'a self, whole: Closed<'a>) -> impl Iterator<Item = (Option<usize>, Closed<'a>)> {
        self.all.iter().map(move |run| {
            // Without a commit, the run is as void or as doubtful as its command.
            let is_settled = !matches!(whole.outcome, Outcome::Refused | Outcome::Unknown | Outcome::Replayed);
            let (outcome, reason) = match run.ending {
                _ if !is_settled => (whole.outcome, whole.reason),
                (Outcome::Ok, _) if whole.outcome != Outcome::Ok || !self.are_callers_accepted(run) => {
                    (Outcome::Refused, Some("rolled-back"))
                }
                ending => ending,
            };
            let report = Closed {
                key: &run.key,
                kind: run.kind,
                command: run.command,
                cause: Cause::Run,
                sender: None,
                deployment: run
                    .is_script
                    .then(|| whole.deployment.unwrap_or_else(|| whole.shard.deployment_id().number)),
                outcome,
                reason,
                failure: whole.failure.filter(|_| outcome == Outcome::Failed),
                began: run.began,
                ended: run.ended,
                times: Times { deciding_micros: run.ended.since(run.began).as_micros() as u64, ..Times::default() },
                lines: &run.lines,
                ..whole
            };
            (run.parent, report)
        })
    }

    /// A command can go on after a rejected run, but nothing that this has run takes effect.
    fn are_callers_accepted(&self, run: &Run) -> bool {
        let mut callers = std::iter::successors(run.parent, |place| self.all[*place].parent);
        callers.all(|place| self.all[place].ending.0 == Outcome::Ok)
    }
}
