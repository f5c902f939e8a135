//! The users of [sessions](crate::session), and the mirrors of their feed. Each id has one user, who knows exactly what it must hold.

use std::collections::BTreeMap;

use futures_util::future::{join, join_all};
use serde_json::{Value, json};

use super::Client;
use super::http::Answer;
use crate::history::Violation;
use crate::session::{CHILD_KIND, EXPORTED, GOES, MIRRORED, NEW_VERSIONS, STAYS};

const USERS: usize = 8;
/// The parents among which children are shared.
const SITES: usize = 3;
/// Numbers of these clients begin here, above those of all others.
const FIRST_NUMBER: usize = 700;
const RETRY_MILLIS: u64 = 100;
/// Limit on the attempts at one request, and on the looks at an entity that is to be forgotten.
const ATTEMPTS_MAX: u32 = 200;

/// One id, as its user knows it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Known {
    pub(crate) kind: &'static str,
    pub(crate) id: String,
    /// The highest version that the id has had.
    pub(crate) version: u64,
    /// Empty while the entity is deleted.
    pub(crate) tokens: Vec<u64>,
    /// All tokens up to this one are erased.
    pub(crate) erased_token: u64,
    last_token: u64,
}

/// A copy of the sessions, from the feed.
#[derive(Default)]
struct Mirror {
    kind: &'static str,
    view: &'static str,
    cursor: String,
    /// The number of gaps after which it has resumed.
    gaps: u32,
    /// The version and the tokens of each entity that exists.
    entities: BTreeMap<String, (u64, Vec<u64>)>,
}

impl Client {
    /// Uses, removes and reuses sessions until `last` milliseconds, while mirrors follow. Then it has one id forgotten and used again,
    /// and another one forgotten and erased. Returns what the ids must hold.
    pub(crate) async fn use_sessions(&self, kind: &'static str, last: u64) -> Result<Vec<Known>, Violation> {
        let users = (0..USERS).map(|user| self.another(FIRST_NUMBER + user).use_session(kind, user, last));
        let views = ["events", "events", "states"].into_iter().enumerate();
        let mirrors =
            views.map(|(place, view)| self.another(FIRST_NUMBER + USERS + place).mirror(kind, view, place, last));
        let (known, mirrors) = join(join_all(users.collect::<Vec<_>>()), join_all(mirrors.collect::<Vec<_>>())).await;
        let known: Vec<Known> = known.into_iter().collect::<Result<_, _>>()?;

        let (mut reader, mut expected) = (self.another(FIRST_NUMBER + 2 * USERS), BTreeMap::new());
        for Known { id, version, tokens, .. } in known.iter().filter(|known| !known.tokens.is_empty()) {
            expected.insert(id.clone(), (*version, tokens.clone()));
        }
        let export = Mirror { kind, view: "events", ..Mirror::default() };
        for mirror in mirrors.into_iter().chain([Ok(export)]) {
            let mut mirror = mirror?;
            let mut attempts = 0..ATTEMPTS_MAX;
            while !reader.read_sessions(&mut mirror, 100).await? && attempts.next().is_some() {}
            if mirror.entities != expected {
                let what = format!("a mirror of {} has {:?}, and not {expected:?}", mirror.view, mirror.entities);
                return Err(Violation::new(MIRRORED, what));
            }
        }
        Ok(known)
    }

    async fn use_session(mut self, kind: &'static str, user: usize, last: u64) -> Result<Known, Violation> {
        let parent = if kind == CHILD_KIND { format!("site-{}/", user % SITES) } else { String::new() };
        let mut known = Known { kind, id: format!("{parent}user-{user}"), ..Known::default() };
        while !self.has_passed(last) {
            match self.draw(10) {
                choice @ 0..4 if !known.tokens.is_empty() => self.end_session(&mut known, choice == 0).await?,
                _ => _ = self.touch_session(&mut known).await?,
            }
            // Long enough, at times, for an entity to be forgotten, whether it is deleted or not.
            let longest = if known.tokens.is_empty() || user == USERS - 1 { 2200 } else { 300 };
            self.sleep(self.draw(longest)).await;
        }

        if user >= 2 {
            return Ok(known);
        }
        if !known.tokens.is_empty() {
            self.end_session(&mut known, false).await?;
        }
        self.await_forgetting(&known).await?;
        if user == 0 {
            self.end_session(&mut known, true).await?;
        } else if self.touch_session(&mut known).await? != 0 {
            return Err(Violation::new(GOES, format!("the kind does not see {} as unused", known.id)));
        }
        Ok(known)
    }

    /// Returns the version that the kind has seen.
    async fn touch_session(&mut self, known: &mut Known) -> Result<u64, Violation> {
        let is_child = known.kind == CHILD_KIND;
        if is_child && known.tokens.is_empty() && known.erased_token < known.last_token {
            // Its id is retired until then.
            self.await_forgetting(known).await?;
        }

        known.last_token += 1;
        known.tokens.push(known.last_token);
        // The first command also creates the parent.
        if is_child && (known.version == 0 || self.draw(4) > 0) {
            return self.touch_through_parent(known).await;
        }
        let body = json!({ "token": known.last_token }).to_string();
        let answer = self.write_session(known, "POST", "/touch", &body).await?.json().unwrap_or_default();

        // The answer to a retry may lack the state.
        if answer.get("state").is_some_and(|state| *state != json!(known.tokens)) {
            return Err(Violation::new(STAYS, format!("{known:?} has the state {}", answer["state"])));
        }
        Ok(answer["reply"].as_u64().unwrap_or(u64::MAX))
    }

    async fn touch_through_parent(&mut self, known: &mut Known) -> Result<u64, Violation> {
        let path = format!("/v1/entities/site/{}/touch", known.id.split('/').next().unwrap_or_default());
        let body = json!({ "id": known.id, "token": known.last_token }).to_string();
        let answer = self.until_done(known, "POST", &path, &body).await?.json().unwrap_or_default();

        let child = self.until_done(known, "GET", &path_of(known.kind, &known.id), "").await?;
        known.advance(&child, &path)?;
        let child = child.json().unwrap_or_default();
        if child["state"] != json!(known.tokens) {
            return Err(Violation::new(STAYS, format!("{known:?} has the state {}", child["state"])));
        }
        Ok(answer["reply"].as_u64().unwrap_or(u64::MAX))
    }

    async fn end_session(&mut self, known: &mut Known, erases: bool) -> Result<(), Violation> {
        self.write_session(known, "DELETE", if erases { "?erase=true" } else { "" }, "").await?;
        known.tokens.clear();
        if erases {
            known.erased_token = known.last_token;
        }
        Ok(())
    }

    /// Repeats a request that writes an event until it has an outcome, and checks its version.
    async fn write_session(
        &mut self,
        known: &mut Known,
        method: &str,
        rest: &str,
        body: &str,
    ) -> Result<Answer, Violation> {
        let path = format!("{}{rest}", path_of(known.kind, &known.id));
        let answer = self.until_done(known, method, &path, body).await?;
        known.advance(&answer, &format!("{method} {path}"))?;
        Ok(answer)
    }

    /// Repeats a request under one idempotency key until it succeeds.
    async fn until_done(&mut self, known: &Known, method: &str, path: &str, body: &str) -> Result<Answer, Violation> {
        self.writes += 1;
        let key = format!("write-{}-{}", known.id.replace('/', "-"), self.writes);
        let headers = Vec::from_iter((method != "GET").then_some(("idempotency-key", key.as_str())));

        for _ in 0..ATTEMPTS_MAX {
            match self.send(method, path, &headers, body).await {
                Ok(answer) if answer.status == 404 => break,
                Ok(answer) if answer.status < 300 => return Ok(answer),
                _ => self.sleep(RETRY_MILLIS).await,
            }
        }
        Err(Violation::new(STAYS, format!("{method} {path} does not succeed for {known:?}")))
    }

    async fn await_forgetting(&mut self, known: &Known) -> Result<(), Violation> {
        let path = path_of(known.kind, &known.id);
        for _ in 0..ATTEMPTS_MAX {
            if self.send("GET", &path, &[], "").await.is_ok_and(|answer| answer.status == 404) {
                return Ok(());
            }
            self.sleep(RETRY_MILLIS).await;
        }
        Err(Violation::new(GOES, format!("{known:?} is still there")))
    }

    /// The first mirror keeps up. The others read short pages, and at times rest for longer than tombstones stay.
    async fn mirror(
        mut self,
        kind: &'static str,
        view: &'static str,
        place: usize,
        last: u64,
    ) -> Result<Mirror, Violation> {
        let mut mirror = Mirror { kind, view, ..Mirror::default() };
        while !self.has_passed(last) {
            self.read_sessions(&mut mirror, if place == 0 { 100 } else { 4 }).await?;
            let longest = if place > 0 && self.draw(5) == 0 { 3000 } else { 300 };
            self.sleep(self.draw(longest)).await;
        }
        Ok(mirror)
    }

    /// Reads one page, and returns true if it has caught up.
    async fn read_sessions(&mut self, mirror: &mut Mirror, limit: u32) -> Result<bool, Violation> {
        let cursor = if mirror.cursor.is_empty() { String::new() } else { format!("&cursor={}", mirror.cursor) };
        let path = format!("/v1/feed?kind={}&view={}&limit={limit}{cursor}", mirror.kind, mirror.view);
        let page = match self.send("GET", &path, &[], "").await {
            Ok(answer) if answer.status == 200 => answer.json().unwrap_or_default(),
            Ok(answer) if answer.status == 410 => {
                self.pass_gap(mirror, &answer.json().unwrap_or_default()).await?;
                return Ok(false);
            }
            _ => return Ok(false),
        };

        page["events"].as_array().into_iter().flatten().try_for_each(|event| mirror.apply(event))?;
        page["cursor"].as_str().unwrap_or_default().clone_into(&mut mirror.cursor);
        Ok(page["caughtUp"] == true)
    }

    /// Drops the entities that no longer exist, and resumes. If a read fails, the next page meets the gap again.
    async fn pass_gap(&mut self, mirror: &mut Mirror, problem: &Value) -> Result<(), Violation> {
        let Some(resume) = problem["resume"].as_str().filter(|_| problem["forgotten"] == json!([mirror.kind])) else {
            return Err(Violation::new(MIRRORED, format!("{problem} does not say how to go on")));
        };
        for id in mirror.entities.clone().into_keys() {
            match self.send("GET", &path_of(mirror.kind, &id), &[], "").await {
                Ok(answer) if answer.status == 200 => {}
                Ok(answer) if answer.status == 404 || answer.status == 410 => drop(mirror.entities.remove(&id)),
                _ => return Ok(()),
            }
        }
        resume.clone_into(&mut mirror.cursor);
        mirror.gaps += 1;
        Ok(())
    }

    pub(super) fn has_passed(&self, millis: u64) -> bool {
        self.host.elapsed() >= self.history.lock().begun + std::time::Duration::from_millis(millis)
    }
}

impl Known {
    /// Takes the version after a request that has written an event.
    fn advance(&mut self, answer: &Answer, request: &str) -> Result<(), Violation> {
        let version = answer.version.unwrap_or(0);
        if version <= self.version {
            return Err(Violation::new(NEW_VERSIONS, format!("{request} gives {self:?} the version {version}")));
        }
        self.version = version;
        Ok(())
    }
}

impl Mirror {
    fn apply(&mut self, event: &Value) -> Result<(), Violation> {
        let (id, version) = (event["id"].as_str().unwrap_or_default(), event["version"].as_u64().unwrap_or(0));
        let (before, mut tokens) = self.entities.remove(id).unwrap_or_default();
        let follows = match event["type"].as_str() {
            Some("berth-deleted") => return Ok(()),
            Some("berth-summary") if self.view == "events" && event["causation"] != "created" => {
                return Err(Violation::new(EXPORTED, format!("{event} stands for events that are stored")));
            }
            Some("berth-summary") => {
                tokens = serde_json::from_value(event["data"].clone()).unwrap_or_default();
                version > before
            }
            _ => {
                tokens.extend(event["data"]["token"].as_u64());
                // The second gap may come while the events before a deletion are being left out.
                before == 0 || version == before + 1 || (self.gaps > 1 && version > before)
            }
        };

        self.entities.insert(id.to_owned(), (version, tokens));
        if follows { Ok(()) } else { Err(Violation::new(MIRRORED, format!("{event} comes after version {before}"))) }
    }
}

fn path_of(kind: &str, id: &str) -> String {
    format!("/v1/entities/{kind}/{}", id.replace('/', "%2F"))
}
