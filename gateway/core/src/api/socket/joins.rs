//! The joins of a socket: its client's presence and broadcasts in entities, and the limits on them per socket.

use std::collections::BTreeMap;

use berth_shared::problem::Code;
use berth_shared::seam::BootInstant;
use bytes::{BufMut, Bytes, BytesMut};
use futures_util::StreamExt;
use http::HeaderMap;

use super::caller::Caller;
use super::message::{self, Id, Join};
use super::pace::Pace;
use super::subscriptions::{Subject, Subscriptions};
use super::{PATH, envelope};
use crate::api::answer::put_text;
use crate::api::watch::WatchedEntity;
use crate::api::{Api, problem};
use crate::nodes::Nodes;
use crate::operations::presence::{Joined, NAME_BYTES_MAX, Told};
use crate::operations::problem::Problem;

/// Limit on the joins of one socket.
const JOINS_MAX: usize = 16;
/// Limit on the signals of one socket. A burst has room for those that a stalled network has held back for two seconds.
const SIGNALS_PER_SECOND: u32 = 30;
const SIGNALS_BURST: u32 = 60;

#[derive(Debug)]
pub(super) struct Joins {
    open: BTreeMap<Id, Open>,
    pace: Pace,
}

/// A join, with all that is needed to begin it again with other rights.
#[derive(Debug)]
struct Open {
    join: Join,
    joined: Joined,
    /// JSON.
    value: Option<String>,
}

impl Joins {
    pub(super) fn new(now: BootInstant) -> Self {
        Self { open: BTreeMap::new(), pace: Pace::new(SIGNALS_PER_SECOND, SIGNALS_BURST, now) }
    }

    /// Begins a join. A refusal is its only message.
    pub(super) fn add<N: Nodes>(
        &mut self,
        (id, join): (Id, Join),
        api: &Api<N>,
        caller: &Caller,
        subscriptions: &mut Subscriptions,
    ) -> Result<(), Bytes> {
        let joined = match self.open.len() {
            ..JOINS_MAX => begin(id, &join, api, caller, subscriptions),
            _ => Err(Problem::new(Code::Overloaded, format!("a socket joins at most {JOINS_MAX} entities"))),
        };
        let joined = joined.map_err(|problem| end(id, problem, api.operations.seams.random.next_u128()))?;
        self.open.insert(id, Open { join, joined, value: None });
        Ok(())
    }

    /// Sends the broadcast with this name, or else sets the presence value. Returns the message that refuses it. An unknown id is
    /// ignored, because its join may just have ended.
    pub(super) fn signal<N>(&mut self, id: Id, broadcast: Option<&str>, json: &str, api: &Api<N>) -> Result<(), Bytes> {
        let (Some(open), seams) = (self.open.get_mut(&id), &api.operations.seams) else { return Ok(()) };
        let result = match broadcast {
            _ if !self.pace.allows(seams.clock.now()) => Err(Problem::new(
                Code::Overloaded,
                format!("a socket sends at most {SIGNALS_PER_SECOND} signals a second"),
            )),
            Some(name) => open.joined.broadcast(name, json),
            None => open.joined.set(json).map(|()| open.value = Some(json.to_owned())),
        };
        result.map_err(|problem| refusal(id, broadcast, problem, seams.random.next_u128()))
    }

    pub(super) fn forget(&mut self, id: Id) {
        self.open.remove(&id);
    }

    /// Begins all joins again, and returns the messages that end those which the caller's new rights refuse.
    pub(super) fn restart<N: Nodes>(
        &mut self,
        api: &Api<N>,
        caller: &Caller,
        subscriptions: &mut Subscriptions,
    ) -> Vec<Bytes> {
        let mut ends = Vec::new();
        // The former join is dropped after the new one has taken over its entry, so the others notice nothing.
        for (id, Open { join, joined: _former, value }) in std::mem::take(&mut self.open) {
            subscriptions.remove(id);
            match self.add((id, join), api, caller, subscriptions) {
                Ok(()) => self.restore(id, value),
                Err(end) => ends.push(end),
            }
        }
        ends
    }

    /// Leaves all entities. If the client is to come back through another gateway, its entries stay for a while.
    pub(super) fn leave(&mut self, comes_back: bool) {
        for Open { joined, .. } in std::mem::take(&mut self.open).into_values() {
            if comes_back {
                joined.hand_over();
            }
        }
    }

    fn restore(&mut self, id: Id, value: Option<String>) {
        if let Some(open) = self.open.get_mut(&id) {
            open.value = value.filter(|value| open.joined.set(value).is_ok());
        }
    }
}

fn begin<N: Nodes>(
    id: Id,
    join: &Join,
    api: &Api<N>,
    caller: &Caller,
    subscriptions: &mut Subscriptions,
) -> Result<Joined, Problem> {
    let (operations, principal) = (&api.operations, &caller.principal);
    // A join cannot wait for a turn, so it is refused whenever a watch would be.
    operations.entrance.check_processor("GET", PATH)?;
    let named = WatchedEntity { kind: join.kind.clone(), id: join.id.clone(), _version: None };
    let key = api.admit_to_watch(&named, &caller.parts(HeaderMap::new()), principal)?;
    let hold = operations.limits.hold_watched(principal, std::slice::from_ref(&key))?;
    let (joined, told) = operations.presences.join(&key, &join.key, principal)?;
    let trace_id = operations.seams.random.next_u128();
    let messages = told.map(move |told| {
        // The stream owns the hold, so that both end together.
        let _counted = &hold;
        written(id, told, trace_id)
    });
    subscriptions.insert(id, Subject::Other, messages.boxed());
    Ok(joined)
}

fn written(id: Id, told: Told, trace_id: u128) -> Bytes {
    match told {
        Told::Others(json) => message::with_member(id, "others", json.as_bytes()),
        Told::Broadcast(broadcast) => {
            let mut out = message::begin(id);
            put_member(&mut out, ",\"broadcast\":\"", &broadcast.name);
            put_member(&mut out, ",\"user\":\"", &broadcast.user);
            out.put_slice(b",\"data\":");
            out.put_slice(broadcast.data.as_bytes());
            message::end(out)
        }
        Told::Refused { broadcast, problem } => refusal(id, broadcast.as_deref(), problem, trace_id),
        Told::Ended(problem) => end(id, problem, trace_id),
    }
}

/// `{"id","refused","broadcast"?}`, after which the join goes on.
fn refusal(id: Id, broadcast: Option<&str>, problem: Problem, trace_id: u128) -> Bytes {
    problem.log(trace_id);
    let mut out = message::begin(id);
    out.put_slice(b",\"refused\":");
    out.put_slice(&problem::document(&problem.into_content(), PATH, trace_id));
    if let Some(name) = broadcast {
        put_member(&mut out, ",\"broadcast\":\"", &name[..name.floor_char_boundary(NAME_BYTES_MAX)]);
    }
    message::end(out)
}

/// The last message of a join, which has the form of an answer.
fn end(id: Id, problem: Problem, trace_id: u128) -> Bytes {
    problem.log(trace_id);
    message::end(envelope::answer(id, problem.into_response(PATH, trace_id)))
}

fn put_member(out: &mut BytesMut, before: &str, text: &str) {
    out.put_slice(before.as_bytes());
    put_text(out, text);
    out.put_u8(b'"');
}
