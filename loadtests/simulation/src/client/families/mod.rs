//! The users of families. Members work at the two desks of an organization, all at the same moment, so that their commands meet in
//! one batch. A server removes one of them and admits him again, while he reads in every way (`spy`). Both have a
//! `page` with frames. Another server founds and
//! erases organizations, and a `reader` follows the feed. They record what they get, and judge nothing. `firms` has the
//! scripts for a second family.

mod firms;
mod page;
mod reader;
mod spy;

use std::time::Duration;

use futures_util::future::join_all;
use serde_json::json;

use super::{Answer, Client};
use crate::cluster::{ANN, BOB, EndUser};
use crate::family::{DESK, Job, NOTE, ORG, UNWILLING, Work};
use crate::history::families::{Closing, Command, Outcome};

/// The organizations that last.
const ORGS: [&str; 2] = ["a", "b"];
/// Numbers of these clients begin here, above those of all others.
const FIRST_NUMBER: usize = 600;
const RETRY_MILLIS: u64 = 100;
/// Longer than any outage.
const PATIENCE: Duration = Duration::from_secs(60);
/// The members change at every third turn. That is odd, so it concerns both organizations.
const TURNS_PER_CHANGE: u64 = 3;
const TURNS_PER_CLOSING: u32 = 8;

/// How the users of families work.
#[derive(Clone, Copy)]
#[expect(missing_debug_implementations, reason = "it has a closure")]
pub struct Shift<'a> {
    /// Time between two turns.
    pub pause: Duration,
    /// True if the cluster has the feed of these kinds, or will have it.
    pub has_feed: bool,
    pub is_over: &'a (dyn Fn() -> bool + Sync),
}

impl Client {
    /// Runs all users until the shift is over, and their last commands are answered.
    pub async fn use_families(&self, shift: Shift<'_>) {
        let client = |number: usize| self.another(FIRST_NUMBER + number);
        for org in ORGS {
            client(0).set_members(org, true).await;
        }
        let workers = [ANN, BOB, BOB].into_iter().zip(1..).map(|(user, number)| client(number).work_as(user, shift));
        let spies = (4..6).map(|number| client(number).spy(shift));
        let (managing, closing) = (client(6).manage(shift), client(7).close_orgs(shift));
        let company = join_all(ORGS.into_iter().zip(9..).map(|(org, number)| client(number).keep_company(org, shift)));
        let pages =
            join_all([ANN, BOB].into_iter().zip(11..).map(|(user, number)| client(number).show_pages(user, shift)));
        let following = client(8).follow_families(shift);
        tokio::join!(biased; join_all(workers), join_all(spies), managing, closing, following, company, pages);
    }

    /// The same for a time.
    pub async fn use_families_for(&self, length: Duration, pause: Duration, has_feed: bool) {
        let (host, end) = (self.host.clone(), self.host.elapsed() + length);
        self.use_families(Shift { pause, has_feed, is_over: &move || host.elapsed() >= end }).await;
    }

    /// The same until the run is `end` nanoseconds old, and then [`Self::finish_families`].
    pub async fn use_families_until(mut self, end: u64, pause: Duration, has_feed: bool, timeout: Duration) {
        let length = Duration::from_nanos(end.saturating_sub(self.host.elapsed_nanos()));
        self.use_families_for(length, pause, has_feed).await;
        self.finish_families(timeout).await;
    }

    /// Reads the event logs and the rest of the feed, once all users have ended. Waits up to `timeout` for the erasures.
    pub async fn finish_families(&mut self, timeout: Duration) {
        let commands = self.history.lock().families.commands.clone();
        let lasting = commands.iter().filter(|command| ORGS.contains(&command.org()));
        for key in lasting.flat_map(Command::writes).collect::<std::collections::BTreeSet<_>>() {
            match self.works(key).await {
                Ok(log) => drop(self.history.lock().families.logs.insert(key.clone(), log)),
                Err(why) => return self.fail(why),
            }
        }
        self.read_families_to_end(timeout).await;
    }

    async fn works(&mut self, key: &str) -> Result<Vec<Work>, String> {
        let until = self.host.elapsed() + PATIENCE;
        let log = loop {
            self.token = None;
            match self.read_log(&format!("/v1/entities/{key}")).await {
                Err(_) if self.host.elapsed() < until => self.sleep(RETRY_MILLIS).await,
                log => break log?,
            }
        };
        let work = |event: crate::history::Event| {
            serde_json::from_value(event.data).map_err(|_| format!("{key} has an event {}", event.name))
        };
        log.into_iter().map(work).collect()
    }

    async fn work_as(mut self, user: EndUser, shift: Shift<'_>) {
        while let Some((_, org)) = self.next_turn(shift).await {
            let own = self.draw(2);
            let (desk, other, root) = (desk(org, own), desk(org, 1 - own), format!("{ORG}/{org}"));
            // Every command writes a desk, whose log tells who the members were.
            let (key, reads, runs) = match self.draw(10) {
                0 => (desk, vec![], vec![]),
                1..6 => (desk, vec![other], vec![]),
                6 => (desk, vec![root], vec![other]),
                7 | 8 => (desk, vec![], vec![other, root]),
                _ => (format!("{NOTE}/{org}/{own}/{}", self.draw(u64::MAX)), vec![other], vec![desk]),
            };
            let rejecter = self.is_drawn(10).then(|| runs.last().filter(|_| self.is_drawn(50)).unwrap_or(&key).clone());
            let job = Job { reads, runs, is_chain: self.is_drawn(50), rejecter, ..Job::default() };
            self.perform(key, Some(user), job).await;
        }
    }

    async fn manage(mut self, shift: Shift<'_>) {
        while let Some((turn, org)) = self.next_turn(shift).await {
            if turn.is_multiple_of(TURNS_PER_CHANGE) {
                let admits = (turn / TURNS_PER_CHANGE / ORGS.len() as u64).is_multiple_of(2);
                self.set_members(org, admits).await;
            }
        }
    }

    /// It also founds the organization with its desks, at the start and after the cluster has lost it.
    async fn set_members(&mut self, org: &str, has_bob: bool) {
        let members = [ANN, BOB].into_iter().take(1 + usize::from(has_bob)).map(|user| user.principal.to_owned());
        let job = Job { runs: vec![desk(org, 0), desk(org, 1)], members: Some(members.collect()), ..Job::default() };
        self.perform(format!("{ORG}/{org}"), None, job).await;
    }

    async fn close_orgs(mut self, shift: Shift<'_>) {
        while !(shift.is_over)() {
            let (org, invoked) = (format!("closed-{}", self.draw(u64::MAX)), self.host.elapsed_nanos());
            let (root, runs) =
                (format!("{ORG}/{org}"), vec![desk(&org, 0), desk(&org, 1), format!("{NOTE}/{org}/1/x")]);
            self.perform(root.clone(), None, Job { runs: runs.clone(), ..Job::default() }).await;
            let (method, path, body) = match self.is_drawn(50) {
                true => ("POST", format!("/v1/entities/{root}/close"), "{}"),
                false => ("DELETE", format!("/v1/entities/{root}?erase=true"), ""),
            };
            let erased = self.insist((method, &path), &[("idempotency-key", "close")], body).await;
            let mut closing = Closing { keys: [vec![root], runs].concat(), invoked, readable: Vec::new() };
            let key = &closing.keys[self.draw(closing.keys.len() as u64) as usize];
            let read = self.insist(("GET", &format!("/v1/entities/{key}")), &[], "").await;
            if erased.is_some() && read.is_some_and(|read| !matches!(read.status, 404 | 410)) {
                closing.readable.push(key.clone());
            }
            self.history.lock().families.closings.push(closing);
            self.seams.spawner.sleep(TURNS_PER_CLOSING * shift.pause).await;
        }
    }

    /// Sleeps until the next turn, and returns its number and its organization. `None` if the shift is over.
    async fn next_turn(&self, shift: Shift<'_>) -> Option<(u64, &'static str)> {
        let (now, pause) = (self.host.elapsed_nanos(), shift.pause.as_nanos() as u64);
        self.seams.spawner.sleep(Duration::from_nanos(pause - now % pause)).await;
        let turn = now / pause + 1;
        (!(shift.is_over)()).then(|| (turn, ORGS[turn as usize % ORGS.len()]))
    }

    /// Gives the job a number, repeats it until it has an outcome, and records that.
    async fn perform(&mut self, key: String, user: Option<EndUser>, mut job: Job) {
        let (path, invoked) = (format!("/v1/entities/{key}/work"), self.host.elapsed_nanos());
        let place = {
            let commands = &mut self.history.lock().families.commands;
            job.number = commands.len() as u64 + 1;
            let (user, job) = (user.map(|user| user.principal), job.clone());
            commands.push(Command { key, user, job, invoked, completed: u64::MAX, outcome: Outcome::Unknown });
            commands.len() - 1
        };
        let once = job.number.to_string();
        let mut headers = vec![("idempotency-key", once.as_str())];
        headers.extend(user.map(EndUser::header));
        let Some(answer) = self.insist(("POST", &path), &headers, &json!(job).to_string()).await else { return };
        let problem = answer.json().unwrap_or_default();
        let outcome = match answer.status {
            200 => Outcome::Accepted,
            422 if problem["reason"] == UNWILLING => Outcome::Rejected,
            403 | 404 if problem["code"] == "forbidden" || problem["code"] == "not-found" => Outcome::Refused,
            status => return self.fail(format!("{path} gets {status} {} for {job:?}", answer.text())),
        };
        self.host.note(format_args!("{path} {job:?} since {invoked}: {outcome:?}"), &[]);
        let command = &mut self.history.lock().families.commands[place];
        (command.completed, command.outcome) = (self.host.elapsed_nanos(), outcome);
    }

    /// Repeats a request at any gateway until its response is final. Records a failure if that takes too long.
    async fn insist(&mut self, (method, path): (&str, &str), headers: &[(&str, &str)], body: &str) -> Option<Answer> {
        let until = self.host.elapsed() + PATIENCE;
        loop {
            // The token may be of a cluster that a restore has replaced.
            (self.token, self.current) = (None, self.draw(self.connections.len() as u64) as usize);
            match self.send(method, path, headers, body).await {
                Ok(answer) if !matches!(answer.status, 409 | 429 | 501..) => return Some(answer),
                _ if self.host.elapsed() < until => self.sleep(RETRY_MILLIS).await,
                last => {
                    self.fail(format!("{method} {path} still gets {last:?}"));
                    return None;
                }
            }
        }
    }

    fn fail(&self, what: String) {
        self.history.lock().families.failures.push(what);
    }
}

fn desk(org: &str, number: u64) -> String {
    format!("{DESK}/{org}/{number}")
}
