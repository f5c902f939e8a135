//! Draws the commands of a ward's users. There are few visits and slots, so that most commands concern each other. Pure.

use berth_shared::seam::Random;
use serde_json::json;

use crate::ward::{Change, Job, Step};

/// The id of the only family.
pub(super) const ROOT: &str = "w";
pub(super) const PATIENTS: usize = 3;
const VISITS: u64 = 3;
const ROOMS: u64 = 2;
const STARTS: u64 = 3;

/// Draws one command.
pub(super) struct Jobs<'a> {
    pub(super) random: &'a dyn Random,
    pub(super) number: u64,
    /// The ids of the patients that were admitted last.
    pub(super) patients: &'a [String],
    /// A patient that only this user writes, for commands that work on others.
    pub(super) desk: &'a str,
}

impl Jobs<'_> {
    /// Returns the id of an entity, and a job for it.
    pub(super) fn any(&self) -> (String, Job) {
        let try_run = |(id, job): (String, Job)| Step::TryRun { id, job: json!(job) };
        let steps = match self.below(20) {
            0..10 => return self.of_visit(),
            // Without a query, only the records of what it has read protect its outcome.
            10..13 => (0..4).map(|_| try_run((self.visit(), self.probe()))).collect(),
            13..15 => vec![self.query()],
            15..18 => vec![try_run(self.of_visit()), try_run(self.of_visit()), self.query()],
            18 => vec![try_run((ROOT.to_owned(), self.undone())), self.query()],
            _ => vec![run(self.of_visit()), run(self.of_visit()), self.query()],
        };
        (self.desk.to_owned(), self.job(steps, Change::Keep))
    }

    /// Deletes a patient, by a command of its own or by one that then queries.
    pub(super) fn discharge(&self, patient: String) -> (String, Job) {
        let deletion = self.job(vec![Step::Visits { patient: patient.clone() }], Change::Delete);
        if self.below(2) == 0 {
            return (patient, deletion);
        }
        (self.desk.to_owned(), self.job(vec![run((patient, deletion)), self.query()], Change::Keep))
    }

    /// Books, moves, cancels or deletes a visit.
    fn of_visit(&self) -> (String, Job) {
        let (room, start) = (self.below(ROOMS), self.below(STARTS));
        let booking = self.job(vec![Step::RequireFree { room, start }], Change::Book { room, start });
        let job = match self.below(40) {
            0..18 => Job { needs_booked: Some(false), ..booking },
            18..26 => Job { needs_booked: Some(true), ..booking },
            // It may share its slot, which gives the index equal values.
            26..28 => Job { steps: Vec::new(), ..booking },
            28..39 => self.cancellation(),
            _ => Job { change: Change::Delete, ..self.cancellation() },
        };
        (self.visit(), job)
    }

    fn cancellation(&self) -> Job {
        Job { needs_booked: Some(true), ..self.job(Vec::new(), Change::Cancel) }
    }

    /// It is always rejected, with a code that tells whether the visit is booked.
    fn probe(&self) -> Job {
        Job { change: Change::Refuse, ..self.cancellation() }
    }

    /// Changes a visit or deletes a patient, and then rejects.
    fn undone(&self) -> Job {
        let deletion = || (self.patient(), self.job(Vec::new(), Change::Delete));
        self.job(vec![run(if self.below(3) == 0 { deletion() } else { self.of_visit() })], Change::Refuse)
    }

    fn query(&self) -> Step {
        if self.below(5) == 0 {
            return Step::Visits { patient: self.patient() };
        }
        let (room, from, to) = (self.below(ROOMS), self.below(4) / 3, STARTS - self.below(4) / 3);
        let limit = Some(self.below(3) as usize).filter(|limit| *limit > 0);
        Step::Room { room, from, to, limit, pages: 1 + self.below(3), is_descending: self.below(2) == 0 }
    }

    fn job(&self, steps: Vec<Step>, change: Change) -> Job {
        Job { number: self.number, needs_booked: None, steps, change }
    }

    fn visit(&self) -> String {
        format!("{}/{}", self.patient(), self.below(VISITS))
    }

    fn patient(&self) -> String {
        self.patients[self.below(self.patients.len() as u64) as usize].clone()
    }

    fn below(&self, end: u64) -> u64 {
        self.random.next_u64() % end
    }
}

fn run((id, job): (String, Job)) -> Step {
    Step::Run { id, job: json!(job) }
}

/// The id of an entity, and those of all that its job may run.
pub(super) fn named(id: &str, job: &Job) -> Vec<String> {
    let mut ids = vec![id.to_owned()];
    for step in &job.steps {
        if let Step::Run { id, job } | Step::TryRun { id, job } = step {
            ids.extend(serde_json::from_value(job.clone()).iter().flat_map(|job| named(id, job)));
        }
    }
    ids
}
