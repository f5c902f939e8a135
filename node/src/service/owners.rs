//! Informs gateways about shard owners: pushes this node's own shards on connect and on every change, answers who leads the
//! other shards that it has replicas of, and lists the nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use berth_shared::ids::{NodeId, ShardId, Term};
use berth_shared::part::Part;
use berth_shared::protocol::message::Push;
use berth_shared::protocol::peer::{self, PushSender};
use berth_shared::protocol::shard_map::ShardOwner;
use berth_shared::protocol::shard_set::ShardSet;
use berth_shared::round_trip::RoundTrip;
use berth_shared::seam::Seams;
use berth_shared::views::report::Member;

use crate::shard::Shard;
use crate::shard::group::Group;
use crate::shard::state::incarnation::first_term_of;

/// Interval at which all notifications to gateways are repeated.
const REPEAT_INTERVAL: Duration = Duration::from_secs(5);
/// Interval between checks whether the set of replicas that can be read here has changed.
const LOOK_INTERVAL: Duration = Duration::from_millis(500);

/// This node's knowledge of shard owners, and the gateways subscribed to it.
#[derive(Debug)]
pub struct Owners {
    node: NodeId,
    address: String,
    /// The number of shards with which the cluster was founded.
    shards: u16,
    /// This node's zone, if it is configured.
    zone: Option<String>,
    /// This node's region and round trip, if either is configured.
    regional: Option<(Option<String>, RoundTrip)>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The shards this node owns, each with its term.
    owned: Vec<ShardOwner>,
    /// How often this node has become the owner of a shard.
    terms_led: u64,
    /// The groups with a replica here.
    groups: BTreeMap<ShardId, Arc<dyn Group>>,
    /// Addresses of the nodes in the plan.
    planned: BTreeMap<NodeId, String>,
    /// Addresses of the nodes known by gossip.
    heard: BTreeMap<NodeId, String>,
    /// Both combined, and this node's own.
    addresses: BTreeMap<NodeId, String>,
    /// The readable replicas, as last announced to gateways.
    readable: ShardSet,
    /// Subscribed gateways. Bounded by the connections that the server accepts.
    listeners: Vec<PushSender>,
    /// Pushes that never change, each with its gateway.
    constant_pushes: Vec<(PushSender, Bytes)>,
    /// The latest recovered part of each shard that this node has owned, with the first term of its incarnation.
    recovered: BTreeMap<ShardId, (Part, Term)>,
}

impl Owners {
    pub fn new(
        node: NodeId,
        address: String,
        shards: u16,
        zone: Option<String>,
        region: Option<String>,
        round_trip: RoundTrip,
    ) -> Arc<Self> {
        let addresses = BTreeMap::from([(node, address.clone())]);
        let state = Mutex::new(State { addresses, ..State::default() });
        let regional = (region.is_some() || round_trip > RoundTrip::ZERO).then_some((region, round_trip));
        Arc::new(Self { node, address, shards, zone, regional, state })
    }

    /// Follows the leadership of a shard.
    pub fn follow(self: &Arc<Self>, shard: Arc<Shard>, group: &Arc<dyn Group>, seams: &Seams) {
        let (owners, mut leading) = (self.clone(), group.leading());
        self.state.lock().groups.insert(shard.id(), group.clone());
        seams.spawner.spawn(async move {
            let mut before = None;
            loop {
                let term = *leading.borrow_and_update();
                owners.set(&shard, before, term);
                before = term;
                if leading.changed().await.is_err() {
                    return;
                }
            }
        });
    }

    /// Removes a shard that has no replica here any more.
    pub fn forget(&self, shard: ShardId) {
        let mut state = self.state.lock();
        state.groups.remove(&shard);
        self.look_for_readable(&mut state);
    }

    /// Notifies gateways if the set of replicas that can be read here has changed.
    fn look_for_readable(&self, state: &mut State) {
        let readable = state.groups.iter().filter(|(_, group)| group.staleness().is_some()).map(|(shard, _)| *shard);
        let readable: ShardSet = readable.collect();
        if state.readable != readable {
            state.readable = readable;
            self.tell_readable(state);
        }
    }

    fn tell_readable(&self, state: &mut State) {
        let push = self.encode_readable(state);
        state.tell(push);
    }

    fn encode_readable(&self, state: &State) -> Option<Bytes> {
        let (shards, readable, zone) = (self.shards, state.readable.clone(), self.zone.clone());
        encode(&match self.regional.clone() {
            Some((region, round_trip)) => Push::RegionalReplicas { shards, readable, zone, region, round_trip },
            None => Push::Replicas { shards, readable, zone },
        })
    }

    /// Replaces the nodes of the plan, and notifies gateways of changes. Those of [`Self::set_heard`] count as well.
    pub fn set_planned(&self, members: &[Member]) {
        self.change(|state| state.planned = addresses(members));
    }

    /// Replaces the nodes known by gossip, which may include nodes that the plan does not name yet, or no longer.
    pub fn set_heard(&self, members: &[Member]) {
        self.change(|state| state.heard = addresses(members));
    }

    fn change(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.state.lock();
        change(&mut state);
        // Gossip has an address from the node itself, which is newer than the plan.
        let mut addresses = state.planned.clone();
        addresses.extend(state.heard.clone());
        addresses.insert(self.node, self.address.clone());
        if state.addresses != addresses {
            state.addresses = addresses;
            let push = encode_members(&state);
            state.tell(push);
        }
    }

    /// The nodes of the cluster, as far as this one knows, ascending by id.
    pub fn members(&self) -> Vec<Member> {
        self.state.lock().members()
    }

    /// Subscribes a gateway that has just connected: sends it the current state, and every change from then on.
    pub fn listen(&self, pushes: PushSender) {
        let mut state = self.state.lock();
        state.listeners.retain(|listener| !listener.is_closed());
        let said = [
            encode_recovered(state.recovered.values().copied().collect()),
            encode_members(&state),
            self.encode_owned(state.owned.clone()),
            self.encode_readable(&state),
        ];
        for push in said.into_iter().flatten() {
            pushes.send(push);
        }
        state.listeners.push(pushes);
    }

    /// Sends a push to a gateway, now and with every repetition.
    pub fn keep_telling(&self, pushes: &PushSender, push: &Push) {
        let Ok(push) = peer::encode(push) else { return };
        pushes.send(push.clone());
        let mut state = self.state.lock();
        state.constant_pushes.retain(|(listener, _)| !listener.is_closed());
        state.constant_pushes.push((pushes.clone(), push));
    }

    /// Repeats all notifications from time to time, because they are dropped while a connection is congested.
    pub async fn repeat(self: Arc<Self>, seams: Seams, shutdown: CancellationToken) {
        let mut told = seams.clock.now();
        loop {
            tokio::select! {
                biased;
                () = shutdown.cancelled() => return,
                () = seams.spawner.sleep(LOOK_INTERVAL) => {}
            }
            let mut state = self.state.lock();
            self.look_for_readable(&mut state);
            let now = seams.clock.now();
            if now.since(told) < REPEAT_INTERVAL {
                continue;
            }
            told = now;
            for (listener, push) in &state.constant_pushes {
                listener.send(push.clone());
            }
            let recovered = encode_recovered(state.recovered.values().copied().collect());
            let said = [recovered, encode_members(&state), self.encode_owned(state.owned.clone())];
            said.into_iter().for_each(|push| state.tell(push));
            self.tell_readable(&mut state);
        }
    }

    /// The shards that this node owns, each with its term, ascending.
    pub fn led(&self) -> Vec<(ShardId, Term)> {
        let mut led: Vec<_> = self.state.lock().owned.iter().map(|owner| (owner.shard, owner.term)).collect();
        led.sort_unstable();
        led
    }

    /// How often this node has become the owner of a shard.
    pub fn terms_led(&self) -> u64 {
        self.state.lock().terms_led
    }

    /// The shards that this node owns.
    pub fn owned(&self) -> Vec<ShardId> {
        self.state.lock().owned.iter().map(|owner| owner.shard).collect()
    }

    /// The id of this node.
    pub fn node(&self) -> NodeId {
        self.node
    }

    /// The number of shards with which the cluster was founded.
    pub fn shards(&self) -> u16 {
        self.shards
    }

    /// Returns the owner of `shard` as far as its local replica knows: this node, or the leader of the shard's group. This node
    /// is not named while it leads but may neither decide nor read yet (rules W3 and R5), nor is a node whose address is unknown.
    pub fn owner(&self, shard: ShardId) -> Option<ShardOwner> {
        let state = self.state.lock();
        let group = state.groups.get(&shard)?;
        self.named_by(&state, shard, &**group)
    }

    /// Returns the owner to which a request for `hash` should go, after `asked` has refused it here: that of the last shard on the
    /// hash's path that has a replica here. It is never this node as the owner of `asked`, which may lack a valid lease at the moment.
    pub fn redirect(&self, asked: ShardId, hash: u64) -> Option<ShardOwner> {
        let state = self.state.lock();
        let hosted = Part::path(self.shards, hash).filter_map(|part| state.groups.get_key_value(&part.shard()));
        let (shard, group) = hosted.last()?;
        self.named_by(&state, *shard, &**group).filter(|owner| (owner.shard, owner.node) != (asked, self.node))
    }

    /// Likewise for whole parts: returns the known owners of their shards, and of the shards that have split off from them.
    pub fn redirect_parts(&self, asked: impl IntoIterator<Item = Part>) -> Vec<ShardOwner> {
        let asked: BTreeSet<Part> = asked.into_iter().collect();
        if asked.is_empty() {
            return Vec::new();
        }
        let shards: BTreeSet<ShardId> = asked.iter().map(|part| part.shard()).collect();
        let mut owners = self.known();
        owners.retain(|owner| {
            let mut lineage = Part::first_of(self.shards, owner.shard).into_iter().flat_map(Part::lineage).skip(1);
            lineage.any(|part| asked.contains(&part)) || (shards.contains(&owner.shard) && owner.node != self.node)
        });
        owners
    }

    /// Returns the known owner of every shard with a replica here.
    pub fn known(&self) -> Vec<ShardOwner> {
        let state = self.state.lock();
        state.groups.iter().filter_map(|(shard, group)| self.named_by(&state, *shard, &**group)).collect()
    }

    fn named_by(&self, state: &State, shard: ShardId, group: &dyn Group) -> Option<ShardOwner> {
        if let Some(owned) = state.owned.iter().find(|owner| owner.shard == shard) {
            return Some(owned.clone());
        }
        let status = group.status();
        let node = status.leader.filter(|leader| *leader != self.node || group.caretaker().is_some())?;
        let address = state.addresses.get(&node)?.clone();
        // Index 0, because whatever the owner itself announces for this term is newer.
        Some(ShardOwner { shard, node, address, term: status.term, index: 0 })
    }

    fn set(&self, shard: &Shard, before: Option<Term>, term: Option<Term>) {
        let mut state = self.state.lock();
        // An entry of a later term stays: the group was restarted meanwhile, and another task follows it.
        state.owned.retain(|owner| owner.shard != shard.id() || Some(owner.term) > term.max(before));
        let Some(term) = term.filter(|_| state.owned.iter().all(|owner| owner.shard != shard.id())) else { return };
        let index = shard.seen().index;
        let owner = ShardOwner { shard: shard.id(), node: self.node, address: self.address.clone(), term, index };
        state.owned.push(owner.clone());
        state.terms_led += 1;
        // An owner has applied the split with which its recovery ends (rule W3).
        if first_term_of(term) > 0 {
            let recovered = (shard.part(), first_term_of(term));
            state.recovered.insert(shard.id(), recovered);
            state.tell(encode_recovered(vec![recovered]));
        }
        state.tell(self.encode_owned(vec![owner]));
    }

    fn encode_owned(&self, owners: Vec<ShardOwner>) -> Option<Bytes> {
        encode(&Push::Owners { shards: self.shards, owners })
    }
}

impl State {
    fn members(&self) -> Vec<Member> {
        self.addresses.iter().map(|(node, address)| Member { node: *node, address: address.clone() }).collect()
    }

    fn tell(&mut self, push: Option<Bytes>) {
        self.listeners.retain(|listener| !listener.is_closed());
        let Some(push) = push else { return };
        for listener in &self.listeners {
            listener.send(push.clone());
        }
    }
}

fn addresses(members: &[Member]) -> BTreeMap<NodeId, String> {
    members.iter().map(|member| (member.node, member.address.clone())).collect()
}

fn encode_members(state: &State) -> Option<Bytes> {
    encode(&Push::Members { members: state.members() })
}

fn encode_recovered(parts: Vec<(Part, Term)>) -> Option<Bytes> {
    if parts.is_empty() { None } else { encode(&Push::Recovered { parts }) }
}

fn encode(push: &Push) -> Option<Bytes> {
    peer::encode(push).inspect_err(|error| tracing::error!(%error, "cannot encode a notification")).ok()
}
