//! A client that keeps the tags of some counters through the recoveries and restores of its region. After each, it writes until
//! their versions are used again, and tries every tag in conditions, in pages and in resumed streams. Each event has an amount of
//! its own, so the check knows which versions have survived without relying on their tags.

use std::sync::Arc;
use std::time::Duration;

use berth_shared::protocol::tags::{Digest, Tag};
use serde_json::json;

use super::stage::{Stage, gateway_address, sleep};
use super::user::{User, unfit};
use crate::check::replicated::{KEPT_TAGS, LOST_POSITIONS, LOST_TAGS};
use crate::client::Answer;
use crate::history::Violation;

/// The last one is not written just before a loss, so that a tag of its present version survives.
const COUNTERS: usize = 3;
/// Time limit for a new cluster to name its history, and for a stream to begin.
const PATIENCE: Duration = Duration::from_secs(40);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(super) struct Holder {
    stage: Arc<Stage>,
    region: usize,
    user: User,
    marks: Vec<Mark>,
    /// Number of commands so far, which is also the amount of the last one.
    commands: u64,
}

/// An acknowledged event.
#[derive(Clone, Copy, Debug)]
struct Mark {
    counter: usize,
    tag: Tag,
    amount: u64,
    /// Number of the region's losses before it.
    losses: usize,
}

impl Holder {
    pub(super) fn new(stage: &Arc<Stage>, region: usize) -> Self {
        Self { stage: stage.clone(), region, user: User::new(stage, region), marks: Vec::new(), commands: 0 }
    }

    /// Writes to every counter of a new cluster. Such a cluster cannot tell bare numbers of a former one from its own.
    pub(super) async fn begin(&mut self) -> Result<(), Violation> {
        self.marks.retain(|mark| mark.tag.history.is_some());
        for counter in 0..COUNTERS {
            self.write(counter).await?;
        }
        Ok(())
    }

    /// Writes events that the next loss is likely to take.
    pub(super) async fn write_tail(&mut self) -> Result<(), Violation> {
        for counter in (0..COUNTERS - 1).chain([0]) {
            self.write(counter).await?;
        }
        Ok(())
    }

    /// Tries all tags after a recovery or a restore.
    pub(super) async fn check(&mut self) -> Result<(), Violation> {
        self.await_name().await?;
        for counter in 0..COUNTERS {
            let mut marks: Vec<Mark> = self.marks.iter().filter(|mark| mark.counter == counter).copied().collect();
            let last = marks.iter().map(|mark| mark.tag.version).max().unwrap_or(0);
            let mut amounts = self.amounts(counter).await?;
            while amounts.len() as u64 <= last {
                for mark in marks.iter().filter(|mark| mark.tag.version >= amounts.len() as u64) {
                    self.try_page(*mark, &amounts).await?;
                }
                for mark in marks.iter().filter(|mark| mark.tag.version == amounts.len() as u64) {
                    self.try_reads(*mark, &amounts).await?;
                }
                let fresh = self.try_commands(counter, &marks, &amounts).await?;
                amounts.push(fresh.amount);
                marks.push(fresh);
            }
            // Each of these has a successor, which a stream would send at once.
            for mark in marks.iter().filter(|mark| mark.tag.version <= last) {
                self.try_stream(*mark, &amounts).await?;
            }
        }
        Ok(())
    }

    /// A cluster names its history once it has committed a cluster version.
    async fn await_name(&mut self) -> Result<(), Violation> {
        let (path, until) = ("/v1/entities/counter/probe/add", self.stage.host().elapsed() + PATIENCE);
        while self.ask("POST", path, &[], "{}").await?.history.is_none() {
            if self.stage.host().elapsed() > until {
                return Err(Violation::new(KEPT_TAGS, format!("region {} does not name its history", self.region)));
            }
            self.stage.note("the history has no name yet");
            sleep(RETRY_PAUSE).await;
        }
        Ok(())
    }

    async fn try_page(&mut self, mark: Mark, amounts: &[u64]) -> Result<(), Violation> {
        let history = mark.tag.history.map_or_default(|history| format!("&history={history}"));
        let page = format!("{}/events?after={}{history}", path(mark.counter), mark.tag.version);
        let answer = self.ask("GET", &page, &[], "").await?;
        let counts = match answer.status {
            200 => true,
            410 => false,
            404 if amounts.is_empty() => false,
            _ => return Err(unfit(&page, &answer)),
        };
        self.judge(mark, amounts, counts, (LOST_POSITIONS, "the start of a page"));
        Ok(())
    }

    /// The counter is at the mark's version.
    async fn try_reads(&mut self, mark: Mark, amounts: &[u64]) -> Result<(), Violation> {
        // With the digest of the present state, only the history can keep the tag from matching.
        let digest = Digest::of(format!("{{\"value\":{}}}", amounts.iter().sum::<u64>()).as_bytes());
        let (path, tag) = (path(mark.counter), format!("\"{}-{digest}\"", mark.tag));
        for (header, matching, other) in [("if-match", 200, 412), ("if-none-match", 304, 200)] {
            let answer = self.ask("GET", &path, &[(header, &tag)], "").await?;
            if ![matching, other].contains(&answer.status) {
                return Err(unfit(&path, &answer));
            }
            self.judge(mark, amounts, answer.status == matching, (LOST_TAGS, header));
        }
        Ok(())
    }

    /// Writes exactly one event. It tries the tags with the counter's version as conditions, the lost ones first.
    async fn try_commands(&mut self, counter: usize, marks: &[Mark], amounts: &[u64]) -> Result<Mark, Violation> {
        let mut marks: Vec<&Mark> = marks.iter().filter(|mark| mark.tag.version == amounts.len() as u64).collect();
        marks.sort_by_key(|mark| mark.has_survived(amounts));
        for mark in marks {
            let written = self.add(counter, Some(mark.tag)).await?;
            self.judge(*mark, amounts, written.is_some(), (LOST_TAGS, "the condition of a command"));
            if let Some(written) = written {
                return Ok(written);
            }
        }
        self.write(counter).await
    }

    /// Resumes as `EventSource` does.
    async fn try_stream(&mut self, mark: Mark, amounts: &[u64]) -> Result<(), Violation> {
        let (path, id) = (format!("{}/events", path(mark.counter)), mark.tag.to_string());
        let headers = [("accept", "text/event-stream"), ("user-agent", "simulation"), ("last-event-id", id.as_str())];
        let (client, until) = (self.stage.client(gateway_address(self.region)), self.stage.host().elapsed() + PATIENCE);
        let present = self.marks.last().and_then(|fresh| fresh.tag.history);
        let expected = Some(Tag { version: mark.tag.version + 1, history: present });
        let counts = loop {
            let mut first = None;
            let take = |line: &str| {
                first = line.strip_prefix("id: ").map(Tag::parse);
                first.is_none().then_some(())
            };
            let status = client.listen(("GET", &path), &headers, "", PATIENCE, take).await;
            match (status, first) {
                (Some(410), None) => break false,
                (Some(200), Some(first)) if first == expected => break true,
                (None | Some(200 | 429 | 503 | 504), None) if self.stage.host().elapsed() < until => {}
                _ => {
                    let what = format!("{path} after {id} gets {status:?} and {first:?}, and not {expected:?}");
                    return Err(Violation::new("contract", what));
                }
            }
            sleep(RETRY_PAUSE).await;
        };
        self.judge(mark, amounts, counts, (LOST_POSITIONS, "last-event-id"));
        Ok(())
    }

    /// Records whether the tag has counted in `place`. If it was lost, that breaks `promise`.
    fn judge(&self, mark: Mark, amounts: &[u64], counts: bool, (promise, place): (&'static str, &str)) {
        let mut history = self.stage.history.lock();
        let (has_survived, is_present) = (mark.has_survived(amounts), mark.losses == history.life(self.region).losses);
        history.tags.lost += usize::from(!has_survived);
        history.tags.survived += usize::from(has_survived && !is_present && counts);
        // A break may be set before the last surviving events: those that were not applied yet, or that follow a late erasure.
        // Only plans without users rule that out.
        let must_count = has_survived && (is_present || self.stage.plan.user_pause.is_none());
        let (promise, verdict) = match counts {
            true if !has_survived => (promise, "counts"),
            false if must_count => (KEPT_TAGS, "does not count"),
            _ => return,
        };
        let what = format!("in region {}, {mark:?} {verdict} as {place}, with the events {amounts:?}", self.region);
        self.stage.violations.lock().push(Violation::new(promise, what));
    }

    /// The amounts of a counter's events, in order.
    async fn amounts(&mut self, counter: usize) -> Result<Vec<u64>, Violation> {
        let page = self.user.get(&format!("{}/events?limit=1000", path(counter))).await?;
        Ok(page["events"].as_array().into_iter().flatten().filter_map(|event| event["data"]["by"].as_u64()).collect())
    }

    async fn write(&mut self, counter: usize) -> Result<Mark, Violation> {
        let written = self.add(counter, None).await?;
        written.ok_or_else(|| Violation::new("contract", "a command without a condition gets 412"))
    }

    /// Returns `None` if the condition does not hold.
    async fn add(&mut self, counter: usize, condition: Option<Tag>) -> Result<Option<Mark>, Violation> {
        self.commands += 1;
        let (path, amount) = (format!("{}/add", path(counter)), self.commands);
        let (key, condition) = (amount.to_string(), condition.map(|tag| format!("\"{tag}\"")));
        let mut headers = vec![("idempotency-key", key.as_str())];
        headers.extend(condition.as_deref().map(|tag| ("if-match", tag)));
        let answer = self.ask("POST", &path, &headers, &json!({ "by": amount }).to_string()).await?;
        let tag = match (answer.status, answer.version) {
            (200, Some(version)) => Tag { version, history: answer.history },
            (412, _) => return Ok(None),
            _ => return Err(unfit(&path, &answer)),
        };
        let mark = Mark { counter, tag, amount, losses: self.stage.history.lock().life(self.region).losses };
        self.marks.push(mark);
        Ok(Some(mark))
    }

    async fn ask(
        &mut self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &str,
    ) -> Result<Answer, Violation> {
        let answer = self.user.ask(method, path, headers, body).await?;
        let answer = answer.expect("only the director causes losses, and it waits for this request");
        self.stage.note(&format!("{method} {path} {headers:?} gets {} {:?}", answer.status, answer.history));
        Ok(answer)
    }
}

impl Mark {
    fn has_survived(&self, amounts: &[u64]) -> bool {
        amounts.get(self.tag.version as usize - 1) == Some(&self.amount)
    }
}

fn path(counter: usize) -> String {
    format!("/v1/entities/counter/held-{counter}")
}
