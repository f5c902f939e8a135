//! Keeps the retry of a request to a program's route from writing to another entity in the place of the first one.
//!
//! An idempotency key belongs to one entity, so no owner can notice that. Before a request first writes to an entity,
//! it therefore notes that *target* in a series of lists, which all its attempts share. Each list is written once: an
//! attempt proposes a list, and gets the one that was proposed first.
//!
//! An attempt may write to the noted targets in any order. It may add a target only if it has asked for all noted ones,
//! because it then continues the earlier attempts. Otherwise it proposes empty lists, to read the rest of the series.

use std::collections::BTreeSet;
use std::time::Duration;

use berth_shared::auth::{Grants, Principal};
use berth_shared::problem::Code;
use berth_shared::protocol::idempotency_key::TARGETS_KIND;
use berth_shared::protocol::message::{Precondition, Response};
use http::HeaderValue;
use serde_json::json;

use super::limits::CallerLimits;
use super::parse::entity_key;
use super::problem::Problem;
use crate::forward::{Action, Command, Creation, Forward};
use crate::nodes::Nodes;

/// Limit on the targets in one list, which must fit into a reply.
const LIST_LENGTH_MAX: usize = 256;
/// Limit on the empty lists of one request. Each refused attempt leaves one, which later attempts must read.
const EMPTY_LISTS_MAX: usize = 16;

/// The targets of one attempt of a request, as hashes.
#[derive(Debug)]
pub struct Targets {
    /// The request's method, path and idempotency key.
    request: String,
    /// Includes the targets of the commands that wait for `series`, so that those share a list.
    asked: parking_lot::Mutex<BTreeSet<String>>,
    series: tokio::sync::Mutex<Series>,
}

/// The lists that this attempt has read or written.
#[derive(Debug, Default)]
struct Series {
    noted: BTreeSet<String>,
    lists: usize,
    empty_lists: usize,
}

impl Targets {
    pub fn new(request: String) -> Self {
        Self { request, asked: parking_lot::Mutex::default(), series: tokio::sync::Mutex::default() }
    }

    /// Notes the command's entity, or refuses it.
    pub(crate) async fn note<N: Nodes>(
        &self,
        forward: &Forward<N>,
        limits: &CallerLimits,
        command: &Command<'_>,
    ) -> Result<(), Problem> {
        // A caller that may store no more keys must store no lists either.
        limits.charge_key(command)?;

        let reused =
            || Problem::new(Code::KeyReused, "an earlier request with this key may have changed other entities");
        let (target, deadline) = (hash(command.key.as_str()), forward.now() + command.time);
        self.asked.lock().insert(target.clone());

        let series = forward.seams.spawner.timeout(command.time, self.series.lock()).await;
        let mut series = series.ok_or_else(|| Problem::given_up(Code::Unavailable))?;
        while !series.noted.contains(&target) {
            let proposal = self.proposal(&series.noted);
            if proposal.is_empty() && series.empty_lists >= EMPTY_LISTS_MAX {
                return Err(reused());
            }

            let time = deadline.since(forward.now());
            let (list, is_new) = self.propose_list(forward, series.lists, proposal, command, time).await?;
            series.lists += 1;
            series.empty_lists += usize::from(list.is_empty());
            if is_new && list.is_empty() {
                return Err(reused());
            }
            series.noted.extend(list);
        }
        Ok(())
    }

    fn proposal(&self, noted: &BTreeSet<String>) -> Vec<String> {
        let asked = self.asked.lock();
        let length = if noted.is_subset(&asked) { LIST_LENGTH_MAX } else { 0 };
        asked.difference(noted).take(length).cloned().collect()
    }

    /// Returns the request's list with this number, and whether it is new.
    async fn propose_list<N: Nodes>(
        &self,
        forward: &Forward<N>,
        number: usize,
        proposal: Vec<String>,
        command: &Command<'_>,
        time: Duration,
    ) -> Result<(Vec<String>, bool), Problem> {
        let principal = Principal::new(command.principal.name.clone(), Grants::all());
        let key = entity_key(TARGETS_KIND, &hash(&format!("{} {}", principal.name, self.request)))?;
        let (idempotency_key, body) = (HeaderValue::from(number), json!({ "targets": proposal }).to_string());
        let note = Command {
            key: &key,
            action: Action::Run("note"),
            is_forced: false,
            principal: &principal,
            body: body.as_bytes(),
            precondition: Precondition::None,
            idempotency_key: Some(idempotency_key.clone()),
            earlier_key: Some(TARGETS_KIND),
            sequence: None,
            place: None,
            wants_state: false,
            time,
            traceparent: command.traceparent,
        };

        // Even if the list's outcome is unknown, the handler's command has not been sent.
        let unsent = |code| Problem::given_up(if code == Code::Overloaded { code } else { Code::Unavailable });
        let reply = forward.execute(&note, &idempotency_key, Creation::Allow, None).await.map_err(unsent)?;
        match reply.response() {
            Response::Executed(executed) => {
                let list = serde_json::from_slice(executed.reply).map_err(|_| unsent(Code::Unavailable))?;
                Ok((list, !executed.replayed))
            }
            // The cluster's version has no lists yet.
            Response::Refused(refusal) if refusal.code == Code::UnknownKind => Ok((proposal, true)),
            Response::Refused(refusal) => Err(Problem::refused(&refusal)),
            _ => Err(unsent(Code::Unavailable)),
        }
    }
}

/// All releases must agree on this.
fn hash(text: &str) -> String {
    blake3::hash(text.as_bytes()).to_hex()[..32].to_owned()
}
