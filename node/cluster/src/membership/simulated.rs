//! Gossip for deterministic simulations. All nodes meet in memory at every interval, and each judges by its own clock which
//! others are silent. Gossip can be cut off independently of the network. It uses no randomness, and takes no time but the
//! interval.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use berth_shared::ids::{ClusterId, NodeId};
use berth_shared::round_trip::TimeLimit;
use berth_shared::seam::BootInstant;
use berth_shared::views::report::Edition;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::view::{Observed, View, tell};
use super::{Engine, FORGOTTEN_AFTER, Gossip, GossipState, Here, INTERVAL, Members};

/// Time without news after which a node is suspected, as with the library.
const SILENCE_MAX: TimeLimit = TimeLimit::from_millis(1400).plus_trips(2);

/// Gossip of one simulated world. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Simulated {
    board: Arc<Mutex<Board>>,
}

#[derive(Debug, Default)]
struct Board {
    /// Bounded by the nodes of a run.
    notes: BTreeMap<(ClusterId, NodeId), Note>,
    /// Addresses of nodes that are cut off.
    cut: BTreeSet<String>,
    /// Addresses of nodes that are heard, and hear nothing.
    deaf: BTreeSet<String>,
}

/// The last publication of a node.
#[derive(Clone, Debug)]
struct Note {
    edition: Edition,
    heartbeat: u64,
    facts: Arc<GossipState>,
}

impl Simulated {
    /// Cuts the node at `address` off from gossip in both directions, or reconnects it.
    pub fn set_cut(&self, address: &str, is_cut: bool) {
        let cut = &mut self.board.lock().cut;
        if is_cut {
            cut.insert(address.to_owned());
        } else {
            cut.remove(address);
        }
    }

    /// Keeps all gossip from the node at `address`, while its own still reaches the others, or ends that.
    pub fn set_deaf(&self, address: &str, is_deaf: bool) {
        let deaf = &mut self.board.lock().deaf;
        if is_deaf {
            deaf.insert(address.to_owned());
        } else {
            deaf.remove(address);
        }
    }
}

impl Engine for Simulated {
    fn join(&self, here: Here, facts: GossipState) -> Arc<dyn Gossip> {
        let (members, generation) = (watch::Sender::new(Arc::default()), here.seams.clock.wall_micros() / 1000);
        let note = Note { edition: Edition { generation, revision: 1 }, heartbeat: 0, facts: Arc::new(facts) };
        let meeting = Meeting { world: self.clone(), here: here.clone(), members, own: Mutex::new(note) };
        let (meeting, stop) = (Arc::new(meeting), CancellationToken::new());
        let task = meeting.clone().run();
        here.seams.spawner.spawn(stop.clone().run_until_cancelled_owned(task));
        Arc::new(Attending { meeting, _stops_with_this: stop.clone().drop_guard(), stop })
    }
}

#[derive(Debug)]
struct Attending {
    meeting: Arc<Meeting>,
    stop: CancellationToken,
    _stops_with_this: DropGuard,
}

impl Gossip for Attending {
    fn publish(&self, facts: GossipState) {
        let mut own = self.meeting.own.lock();
        if *own.facts != facts {
            own.facts = Arc::new(facts);
            own.edition.revision += 1;
        }
    }

    fn members(&self) -> watch::Receiver<Arc<Members>> {
        self.meeting.members.subscribe()
    }

    /// The twin sends no messages.
    fn receive(&self, _: &str, _: Bytes) {}

    fn leave(&self, facts: GossipState) -> BoxFuture<'_, ()> {
        self.publish(facts);
        self.meeting.speak();
        Box::pin(std::future::ready(()))
    }

    fn stop(&self) -> BoxFuture<'_, ()> {
        self.stop.cancel();
        Box::pin(std::future::ready(()))
    }
}

/// One node's part.
#[derive(Debug)]
struct Meeting {
    world: Simulated,
    here: Here,
    members: watch::Sender<Arc<Members>>,
    own: Mutex<Note>,
}

/// The last note heard of a node, and when it was news.
#[derive(Debug)]
struct Heard {
    note: Note,
    at: BootInstant,
}

impl Meeting {
    async fn run(self: Arc<Self>) {
        let (mut heard, mut view) = (BTreeMap::new(), View::new(self.here.seams.round_trip.get()));
        loop {
            self.speak();
            self.listen(&mut heard);
            self.show(&heard, &mut view);
            self.here.seams.spawner.sleep(INTERVAL).await;
        }
    }

    fn speak(&self) {
        let mut own = self.own.lock();
        own.heartbeat += 1;
        let mut board = self.world.board.lock();
        if !board.cut.contains(&self.here.address) {
            board.notes.insert((self.here.cluster, self.here.node), own.clone());
        }
    }

    fn listen(&self, heard: &mut BTreeMap<NodeId, Heard>) {
        let now = self.here.seams.clock.now();
        heard.insert(self.here.node, Heard { note: self.own.lock().clone(), at: now });
        let board = self.world.board.lock();
        if board.cut.contains(&self.here.address) || board.deaf.contains(&self.here.address) {
            return;
        }
        let ours = board.notes.iter().filter(|((cluster, _), _)| *cluster == self.here.cluster);
        for ((_, node), note) in ours.filter(|((_, node), _)| *node != self.here.node) {
            let known = heard.get(node).map(|heard| (heard.note.edition.generation, heard.note.heartbeat));
            // The first note of a start may be old; a second one with a new heartbeat is not.
            let at = match known {
                Some((generation, heartbeat)) if generation == note.edition.generation => {
                    if heartbeat == note.heartbeat {
                        continue;
                    }
                    now
                }
                _ => now - self.here.seams.time(SILENCE_MAX),
            };
            heard.insert(*node, Heard { note: note.clone(), at });
        }
    }

    fn show(&self, heard: &BTreeMap<NodeId, Heard>, view: &mut View) {
        let now = self.here.seams.clock.now();
        // Forgotten nodes stay in `heard`, so that an old note does not count as news.
        let kept =
            heard.iter().filter(|(_, heard)| now.since(heard.at) < FORGOTTEN_AFTER + self.here.seams.time(SILENCE_MAX));
        let observed = kept.map(|(node, Heard { note, at })| Observed {
            node: *node,
            edition: note.edition,
            facts: note.facts.clone(),
            is_live: now.since(*at) < self.here.seams.time(SILENCE_MAX),
        });
        let members = view.members(now, &observed.collect::<Vec<_>>());
        self.members.send_if_modified(|known| {
            let is_news = **known != members;
            if is_news {
                tell(self.here.node, known, &members);
                *known = Arc::new(members);
            }
            is_news
        });
    }
}
