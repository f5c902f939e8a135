//! A ward in which commands run one at a time, and queries look at every entity. It shares no logic with Berth. Pure.

use std::collections::{BTreeMap, BTreeSet};

use crate::history::wards::Rejection;
use crate::ward::{Change, GONE, Job, State, Step, Work, describe, detail_of};

#[derive(Clone, Debug, Default)]
pub(super) struct Model {
    existing: BTreeMap<String, State>,
    deleted: BTreeSet<String>,
}

/// The events of one command, each with the id of its entity.
pub(super) type Written = Vec<(String, Work)>;

impl Model {
    /// Runs a command. A rejected one changes nothing.
    pub(super) fn attempt(&mut self, id: &str, job: &Job) -> Result<Written, Rejection> {
        let mut changed = self.clone();
        let written = changed.run(id, job)?;
        *self = changed;
        Ok(written)
    }

    fn run(&mut self, id: &str, job: &Job) -> Result<Written, Rejection> {
        let lacks_parent = id.rsplit_once('/').is_some_and(|(parent, _)| !self.existing.contains_key(parent));
        if lacks_parent || self.deleted.contains(id) {
            return Err(Rejection { code: GONE.to_owned(), detail: String::new() });
        }
        let (mut state, mut answers, mut written) =
            (self.existing.get(id).copied().unwrap_or_default(), Vec::new(), Vec::new());
        let reject = |code: &str, answers: &[String]| Rejection { code: code.to_owned(), detail: detail_of(answers) };
        if job.needs_booked == Some(!state.is_booked) {
            return Err(reject("unfit", &answers));
        }
        for step in &job.steps {
            match step {
                Step::Run { id, job } => written.extend(self.run(id, &parse(job))?),
                Step::TryRun { id, job } => match self.attempt(id, &parse(job)) {
                    Ok(events) => {
                        written.extend(events);
                        answers.push("accepted".to_owned());
                    }
                    Err(rejection) => answers.push(rejection.code),
                },
                query => {
                    let pages = self.pages(query);
                    answers.extend(pages.iter().map(|page| describe(page.iter().copied())));
                    if matches!(query, Step::RequireFree { .. }) && pages[0].iter().any(|(other, _)| *other != id) {
                        return Err(reject("taken", &answers));
                    }
                }
            }
        }
        match job.change {
            Change::Refuse => return Err(reject("refused", &answers)),
            Change::Book { room, start } => state = State { room, start, is_booked: true },
            Change::Cancel => state.is_booked = false,
            Change::Keep | Change::Delete => {}
        }
        self.existing.insert(id.to_owned(), state);
        if job.change == Change::Delete {
            self.existing.retain(|other, _| other != id && !is_below(other, id));
            self.deleted.insert(id.to_owned());
        }
        written.push((id.to_owned(), Work { number: job.number, answers, change: job.change }));
        Ok(written)
    }

    /// The answers of a step that queries.
    fn pages(&self, step: &Step) -> Vec<Vec<(&str, State)>> {
        let visits = self.existing.iter().filter(|(id, _)| id.matches('/').count() == 2);
        let mut rows: Vec<_> = visits.map(|(id, state)| (id.as_str(), *state)).collect();
        match step {
            Step::Visits { patient } => rows.retain(|(id, _)| is_below(id, patient)),
            Step::RequireFree { room, start } => {
                rows.retain(|(_, state)| *state == State { room: *room, start: *start, is_booked: true });
                rows.truncate(2);
            }
            Step::Room { room, from, to, limit, pages, is_descending } => {
                rows.retain(|(_, state)| state.is_booked && state.room == *room && (*from..*to).contains(&state.start));
                rows.sort_by_key(|(id, state)| (state.start, *id));
                if *is_descending {
                    rows.reverse();
                }
                // Paging ends with the first empty page.
                let filled = rows.chunks(limit.unwrap_or(usize::MAX)).map(<[_]>::to_vec);
                return filled.chain([Vec::new()]).take(*pages as usize).collect();
            }
            Step::Run { .. } | Step::TryRun { .. } => unreachable!("this step is no query"),
        }
        vec![rows]
    }
}

fn is_below(id: &str, ancestor: &str) -> bool {
    id.strip_prefix(ancestor).is_some_and(|rest| rest.starts_with('/'))
}

fn parse(job: &serde_json::Value) -> Job {
    serde_json::from_value(job.clone()).expect("the clients have made it from a job")
}
