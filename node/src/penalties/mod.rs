//! Keeps a command from ending more than one node. Kinds in Rust run on the node's own threads, so nothing can stop one that loops or
//! overflows its stack. After a failover, the gateway or the agenda would give the same command to the next owner.
//!
//! 1. Whoever runs a kind's code notes the entity and the command in the [slot](crate::entity::slots) of its thread.
//! 2. The [`watchdog`] has a thread of its own, and reads the slots ten times a second. [`runs`] says how long each has been busy.
//! 3. After 300 ms, the [`messenger`] asks the other replicas to *hold* that command on that entity. This precedes their election. A
//!    held command only waits, and is released when the decision returns, so a slow machine refuses nothing.
//! 4. After 20 seconds, or when the thread crashes, the watchdog records an *offence*. Only a node that owns its process then exits.
//! 5. Each node's [`keeper`] stores the offences and passes them on. The [`ledger`] derives the *penalties* from them, which the
//!    executors obey.
//!
//! Safety never depends on any of this, so none of it goes through consensus. A simulation has no watchdog, because its decisions
//! take no time.

mod build;
pub(crate) mod keeper;
mod ledger;
mod messenger;
mod runs;
pub(crate) mod watchdog;

use std::sync::Arc;

use berth_shared::ids::NodeId;
use berth_shared::protocol::peer::{self, Class};
use berth_shared::round_trip::TimeLimit;
use berth_shared::seam::Seams;
use berth_shared::views::penalty_view::{Ask, Report};
use berth_shared::views::report::NodeState;
use bytes::Bytes;
use futures_util::future::join_all;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::lifecycle::stage::Stage;
use crate::links::Links;
use crate::transport::peers::Peers;
use crate::transport::wire::NodeRequest;
use keeper::Keeper;
use ledger::Offence;

/// Time limit for another node's answer.
const ANSWER_MAX: TimeLimit = TimeLimit::from_secs(2).plus_trips(2);

/// Answers operators and other nodes.
#[derive(Clone)]
pub(crate) struct Operations {
    pub(crate) keeper: Arc<Keeper>,
    pub(crate) links: Links,
    pub(crate) stage: watch::Receiver<Stage>,
    pub(crate) seams: Seams,
}

/// The content of [`NodeRequest::Penalties`]. A change to it or to its answers needs a new cluster version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Request {
    /// From a watchdog. The holds replace its earlier ones. Answered with [`Fitness`].
    Alarm { holds: Vec<Hold>, offences: Vec<Offence> },
    /// Answered with nothing.
    Offences(Vec<Offence>),
    /// Answered with a [`Report`].
    Operator(Ask),
}

/// A command that has been running for a while on the node that sends this.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Hold {
    /// As `kind/id`.
    entity: String,
    command: String,
}

/// Says whether a node could serve in the place of one that exits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Fitness {
    is_ready: bool,
    /// True if a command is taking long there too.
    is_alarmed: bool,
}

impl Operations {
    /// Asks every node that answers. A lifted penalty reaches the others later.
    pub(crate) async fn in_cluster(&self, ask: Ask) -> Report {
        let own = self.keeper.answer(&ask);
        let (peers, request) = (&self.links.peers, Request::Operator(ask));
        let others = peers.connected().into_iter().map(|node| call::<Report>(peers, node, &request, &self.seams));
        let others = join_all(others.collect::<Vec<_>>()).await;
        Report::of([own].into_iter().chain(others.into_iter().flatten())).unwrap_or_default()
    }

    /// Answers another node. `None` if the request is not valid.
    pub(crate) fn answer(&self, from: NodeId, request: &[u8]) -> Option<Bytes> {
        match peer::decode(request).ok()? {
            Request::Alarm { holds, offences } => {
                self.keeper.learn(offences);
                self.keeper.hold(from, holds);
                let is_ready = self.stage.borrow().state() == NodeState::Ready;
                peer::encode(&Fitness { is_ready, is_alarmed: self.keeper.is_alarmed() }).ok()
            }
            Request::Offences(offences) => {
                self.keeper.learn(offences);
                peer::encode(&()).ok()
            }
            Request::Operator(ask) => peer::encode(&self.keeper.answer(&ask)).ok(),
        }
    }
}

/// `None` without an answer.
async fn call<T: DeserializeOwned>(peers: &Peers, node: NodeId, request: &Request, seams: &Seams) -> Option<T> {
    let payload = peer::encode(&NodeRequest::Penalties(&peer::encode(request).ok()?)).ok()?;
    let answer = peers.call(node, Class::Control, payload, seams.clock.now() + seams.time(ANSWER_MAX)).await;
    peer::decode(&answer.ok()?).ok()
}

#[cfg(test)]
mod tests {
    use berth_shared::views::penalty_view::{Cause, Scope};

    use super::build::Build;
    use super::*;

    /// Stored samples.
    #[test]
    fn an_alarm_keeps_its_encoding() {
        let (entity, command) = ("k/e".to_owned(), "c".to_owned());
        let hold = Hold { entity: entity.clone(), command: command.clone() };
        let build = Some(Build { architecture: "a".to_owned(), bytes: 3, checksum: 4 });
        let lifted = [Scope::Family].into();
        let offence = Offence { id: 1, time_micros: 2, entity, command, cause: Cause::Abort, build, lifted };

        let sample = b"\0\x01\x03k/e\x01c\x01\x01\x02\x03k/e\x01c\x02\x01\x01a\x03\x04\x01\x01";
        let alarm = Request::Alarm { holds: vec![hold], offences: vec![offence] };
        assert_eq!(peer::decode::<Request>(sample).unwrap(), alarm);
        assert_eq!(peer::decode::<Fitness>(&[1, 0]).unwrap(), Fitness { is_ready: true, is_alarmed: false });
    }
}
