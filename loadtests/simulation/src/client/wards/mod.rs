//! The users of a [`ward`]. Clerks book, move and cancel visits, and a registrar replaces patients. If the kinds are scripts, an
//! operator deploys migrations and other indexes meanwhile. They record what they get, and judge nothing.

mod jobs;

use std::collections::BTreeSet;
use std::time::Duration;

use berth_node::entity::Timestamp;
use futures_util::future::join_all;
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::{Answer, Client};
use crate::history::wards::{Command, Rejection};
use crate::plan::Wards;
use crate::ward::{self, GONE, Job, LAB, Step, WARD, Work};
use jobs::{Jobs, PATIENTS, ROOT};

const LAB_SOURCE: &str = include_str!("lab.js");
/// Numbers of these clients begin here, above those of all others.
const FIRST_NUMBER: usize = 800;
const CLERKS: usize = 5;
/// The registrar's pause, as a multiple of a clerk's.
const TURNS_PER_DISCHARGE: u32 = 10;
/// Short, so that commands arrive during a rebuild.
const RETRY_MILLIS: u64 = 30;
/// Longer than any outage.
const PATIENCE: Duration = Duration::from_secs(15);
/// Clients that read the logs at once.
const READERS: usize = 8;

/// What the users share.
struct Ward {
    root_kind: &'static str,
    pause: Duration,
    /// When they stop, in nanoseconds since the start.
    end: u64,
    patients: Mutex<Vec<String>>,
}

/// The constants of a deployment of `lab.js`.
#[derive(Clone, Copy, Debug, Default)]
struct Release {
    state_version: u64,
    offset: u64,
    has_wide_index: bool,
}

impl Client {
    /// Runs all users until the run is `end` nanoseconds old, and then reads the event logs.
    pub async fn use_ward_until(mut self, end: u64, Wards { pause, release_pause }: Wards) {
        let patients = Mutex::new((0..PATIENTS).map(patient).collect());
        let ward = Ward { root_kind: if release_pause.is_some() { LAB } else { WARD }, pause, end, patients };
        if release_pause.is_some() {
            self.deploy_lab(Release::default()).await;
        }
        self.work_in(&ward, |number| (ROOT.to_owned(), Job { number, ..Job::default() })).await;
        self.admit(&ward, 0..PATIENTS).await;
        let client = |number: usize| self.another(FIRST_NUMBER + number);
        let clerks = join_all((0..CLERKS).map(|number| client(number).book_visits(&ward)));
        let releases = join_all(release_pause.map(|pause| client(CLERKS).release_labs(pause, end)));
        tokio::join!(biased; clerks, client(CLERKS + 1).replace_patients(&ward), releases);

        let commands = self.history.lock().wards.commands.clone();
        let ids: BTreeSet<String> = commands.iter().flat_map(|it| jobs::named(&it.id, &it.job)).collect();
        let share = |reader: usize| ids.iter().skip(reader).step_by(READERS).collect();
        join_all((0..READERS).map(|reader| client(reader).read_ward_logs(&ward, share(reader)))).await;
    }

    async fn book_visits(mut self, ward: &Ward) {
        let (desk, random) = (format!("{ROOT}/desk-{}", self.number), self.seams.random.clone());
        while self.pause_before(ward.pause, ward.end).await {
            let patients = ward.patients.lock().clone();
            self.work_in(ward, |number| Jobs { random: &*random, number, patients: &patients, desk: &desk }.any())
                .await;
        }
    }

    async fn replace_patients(mut self, ward: &Ward) {
        let (desk, random, mut next) = (format!("{ROOT}/registrar"), self.seams.random.clone(), PATIENTS);
        while self.pause_before(TURNS_PER_DISCHARGE * ward.pause, ward.end).await {
            let (patients, place) = (ward.patients.lock().clone(), self.draw(PATIENTS as u64) as usize);
            let jobs = |number| Jobs { random: &*random, number, patients: &patients, desk: &desk };
            self.work_in(ward, |number| jobs(number).discharge(patients[place].clone())).await;
            self.admit(ward, next..next + 1).await;
            ward.patients.lock()[place] = patient(next);
            next += 1;
        }
    }

    async fn admit(&mut self, ward: &Ward, patients: std::ops::Range<usize>) {
        let job = |number| {
            let admission = |id| Step::Run { id, job: json!(Job { number, ..Job::default() }) };
            let steps = patients.map(patient).map(admission).collect();
            (format!("{ROOT}/registrar"), Job { number, steps, ..Job::default() })
        };
        self.work_in(ward, job).await;
    }

    /// Each release migrates the indexed values, migrates without changing them, or changes an index.
    async fn release_labs(mut self, pause: Duration, end: u64) {
        let mut release = Release::default();
        while self.pause_before(pause, end).await {
            let (state_version, offset) = (release.state_version + 1, release.offset + 100);
            release = match self.draw(5) {
                0 | 1 => Release { state_version, offset, ..release },
                2 => Release { state_version, ..release },
                _ => Release { has_wide_index: !release.has_wide_index, ..release },
            };
            self.deploy_lab(release).await;
            let seen = &mut self.history.lock().wards;
            *(if release.state_version == state_version { &mut seen.migrations } else { &mut seen.rebuilds }) += 1;
        }
    }

    async fn deploy_lab(&mut self, release: Release) {
        let Release { state_version, offset, has_wide_index } = release;
        let constants =
            format!("export const stateVersion = {state_version}, offset = {offset}, hasWideIndex = {has_wide_index};");
        let body = json!({ "modules": { "lab.js": LAB_SOURCE, "release.js": constants } }).to_string();
        loop {
            match self.ask_admin("PUT", &body).await {
                Some((200, _)) => return self.host.note(format_args!("has deployed {release:?}"), &[]),
                Some((503, _)) | None => self.sleep(RETRY_MILLIS).await,
                Some((_, problem)) => return self.fail_ward(format!("{release:?} is refused: {problem}")),
            }
        }
    }

    /// Sleeps for a random time with this mean, but not beyond `end`. Returns false if that has come.
    async fn pause_before(&self, mean: Duration, end: u64) -> bool {
        let left = end.saturating_sub(self.host.elapsed_nanos());
        self.seams.spawner.sleep(Duration::from_nanos(self.draw(2 * mean.as_nanos() as u64 + 1).min(left))).await;
        self.host.elapsed_nanos() < end
    }

    /// Makes a command from its number, repeats it until it has an outcome, and records that.
    async fn work_in(&mut self, ward: &Ward, make: impl FnOnce(u64) -> (String, Job)) {
        let (place, command) = {
            let commands = &mut self.history.lock().wards.commands;
            let (id, job) = make(commands.len() as u64 + 1);
            let command = Command { id, job, invoked: self.host.elapsed_nanos(), completed: u64::MAX, rejection: None };
            commands.push(command.clone());
            (commands.len() - 1, command)
        };
        let (path, body) = (ward.path(&command.id, "work"), json!(command.job).to_string());
        let key = command.job.number.to_string();
        let Some(answer) = self.ask_ward("POST", &path, &[("idempotency-key", &key)], &body).await else { return };
        let problem = answer.json().unwrap_or_default();
        let text = |name: &str| problem[name].as_str().unwrap_or_default().to_owned();
        let rejection = match answer.status {
            200 => None,
            _ if [text("code"), text("reason")].iter().any(|code| ward::outcome_of(code) == GONE) => {
                Some(Rejection { code: GONE.to_owned(), detail: String::new() })
            }
            422 => Some(Rejection { code: text("reason"), detail: text("detail") }),
            status => return self.fail_ward(format!("{command:?} gets {status} {}", answer.text())),
        };
        self.host.note(format_args!("{path} {body} since {}: {rejection:?}", command.invoked), &[]);
        let completed = self.host.elapsed_nanos();
        self.history.lock().wards.commands[place] = Command { completed, rejection, ..command };
    }

    async fn read_ward_logs(mut self, ward: &Ward, ids: Vec<&String>) {
        for id in ids {
            let Some(answer) = self.ask_ward("GET", &ward.path(id, "events?limit=1000"), &[], "").await else { return };
            match answer.json().and_then(|page| works(&page)) {
                Some(log) => drop(self.history.lock().wards.logs.insert(id.clone(), log)),
                None if answer.status == 404 => {}
                None => self.fail_ward(format!("the events of {id} are {}", answer.text())),
            }
        }
    }

    /// Repeats a request until its response is final. Records a failure if that takes too long.
    async fn ask_ward(&mut self, method: &str, path: &str, headers: &[(&str, &str)], body: &str) -> Option<Answer> {
        let until = self.host.elapsed() + PATIENCE;
        loop {
            match self.send(method, path, headers, body).await {
                Ok(answer) if !matches!(answer.status, 409 | 429 | 501..) => return Some(answer),
                _ if self.host.elapsed() < until => self.sleep(RETRY_MILLIS).await,
                last => {
                    self.fail_ward(format!("{method} {path} still gets {last:?}"));
                    return None;
                }
            }
        }
    }

    fn fail_ward(&self, what: String) {
        self.history.lock().wards.failures.push(what);
    }
}

impl Ward {
    fn path(&self, id: &str, rest: &str) -> String {
        format!("/v1/entities/{}/{id}/{rest}", ward::kind_of(self.root_kind, id))
    }
}

/// All ids have one length, so that their order does not depend on how an index encodes a slash.
fn patient(number: usize) -> String {
    format!("{ROOT}/{number:03}")
}

/// The events of jobs with their times. `None` unless the page is the whole log.
fn works(page: &Value) -> Option<Vec<(u64, Work)>> {
    let work = |event: &Value| {
        let time: Timestamp = event["time"].as_str()?.parse().ok()?;
        Some((time.as_micros(), serde_json::from_value(event["data"].clone()).ok()?))
    };
    let events = page["events"].as_array().filter(|_| page["next"].is_null())?;
    events.iter().filter(|event| event["type"] == "worked").map(work).collect()
}
