//! The plan: the nodes that hold a replica of each shard, and the owner among them. A plan is a function of the previous plan
//! and the current members, because a function of the members alone cannot be both even and stable. Everything here is pure and
//! deterministic. [`Plan::next`] lists the guarantees. `next` places the replicas by the shares that `shares` computes,
//! `owners` chooses among them, and both pass shards on along the chains that `chain` finds. `nested` applies `next` to regions,
//! and to the zones and machines that `domains` groups. `system` places the system shard separately. `shifts` has the exceptions
//! that follow from load, and `full` those that follow from a lack of room. `succession` says who stands in for an owner that is away.
//! `fairness` says how many shards the nodes need, and `exchanges` keeps the successors within its limit.
//!
//! # Size
//!
//! As JSON, a plan is a table of members and, for each shard, the indexes of its replicas in that table. With [`MEMBERS_MAX`]
//! members, 16,384 shards and 5 replicas, the indexes take at most 22 bytes per shard, 361 kB in all, and a member takes 41
//! bytes and its address. A host name has at most 253 bytes, so the largest plan has 665 kB, and under 800 kB with
//! [`SHIFTS_MAX`] shifts. The limit for the state of an entity is 1 MiB.

mod chain;
mod domains;
mod exchanges;
mod fairness;
mod full;
mod nested;
mod next;
mod owners;
mod shares;
mod shifts;
mod succession;
mod system;

use std::num::NonZeroU32;

use berth_shared::ids::{NodeId, ShardId};
use berth_shared::location::Location;
use berth_shared::part;
use berth_shared::regions::{Regions, Site};
use berth_shared::views::report::Member;
use schemars::JsonSchema;
use serde::ser::SerializeStruct;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use berth_node_shard::SYSTEM_SHARD;
use berth_node_transport::hex_ids;
pub use fairness::has_fair_shares;
use full::Diversion;
pub use full::Full;
use shifts::Shift;
pub use shifts::{SHIFTS_MAX, Shifting};

/// Limit on the members of a plan.
pub const MEMBERS_MAX: usize = 1000;

/// A node on which a plan may place replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate {
    pub member: Member,
    /// The widest failure domain. [`berth_shared::regions::Domain`] says how a node without one counts among nodes with one.
    pub region: Option<String>,
    /// The regions in which this node wants the owners. [`Regions::new`] chooses among the lists of all candidates.
    pub preferred_regions: Vec<String>,
    /// Failure domain: nodes of one zone may fail together. Without a zone, the node's machine is a zone by itself.
    pub zone: Option<String>,
    /// The narrowest failure domain. A node without a machine is a machine by itself.
    pub machine: Option<String>,
    /// Share of the replicas that the node should hold, relative to the other nodes.
    pub weight: NonZeroU32,
    /// Set if the node has no room for more replicas.
    pub full: Option<Full>,
}

impl From<Member> for Candidate {
    fn from(member: Member) -> Self {
        Self {
            member,
            region: None,
            preferred_regions: Vec::new(),
            zone: None,
            machine: None,
            weight: NonZeroU32::MIN,
            full: None,
        }
    }
}

impl Candidate {
    fn location(&self) -> Location {
        Location { region: self.region.clone(), zone: self.zone.clone(), machine: self.machine.clone() }
    }

    pub(crate) fn site(&self) -> Site {
        Site {
            node: self.member.node,
            region: self.region.clone(),
            zone: self.zone.clone(),
            preferred: self.preferred_regions.clone(),
        }
    }
}

/// Placement of all shards. Epoch 0 means that there is no plan.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Plan {
    /// Number of the plan, from 1.
    pub epoch: u64,
    /// Wanted number of replicas per shard. With fewer members, each shard has one on every member.
    pub replicas: u16,
    /// All candidates for which the plan was made, with or without replicas. Ascending by id.
    #[serde(with = "hex_ids::members")]
    #[schemars(with = "Vec<hex_ids::Row>")]
    members: Vec<Member>,
    /// The replicas of each shard as indexes of `members`: the owner first, the others ascending.
    ///
    /// Invariant: no row is empty, and its indexes are valid and distinct.
    shards: Vec<Vec<u16>>,
    /// The replicas of the system shard, in the same form.
    system: Vec<u16>,
    /// The number of shards at the cluster's founding. It is absent until the first doubling.
    ///
    /// Invariant: the number of rows is this times 2, 4, 8 and so on.
    #[serde(default, deserialize_with = "trailing")]
    #[schemars(with = "Option<u16>")]
    founded: Option<u16>,
    /// Exceptions to `shards`, ascending by shard. Absent if there are none.
    #[serde(default, deserialize_with = "trailing")]
    shifts: Vec<Shift>,
}

/// Leaves out the last fields while they are empty.
impl Serialize for Plan {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        #[derive(Serialize)]
        #[serde(transparent)]
        struct Members<'a>(#[serde(with = "hex_ids::members")] &'a [Member]);

        let has_shifts = !self.shifts.is_empty();
        // Without field names, it must keep the place before the shifts.
        let has_founded = self.founded.is_some() || (has_shifts && !serializer.is_human_readable());
        let mut fields = serializer.serialize_struct("Plan", 5 + usize::from(has_founded) + usize::from(has_shifts))?;
        fields.serialize_field("epoch", &self.epoch)?;
        fields.serialize_field("replicas", &self.replicas)?;
        fields.serialize_field("members", &Members(&self.members))?;
        fields.serialize_field("shards", &self.shards)?;
        fields.serialize_field("system", &self.system)?;
        if has_founded {
            fields.serialize_field("founded", &self.founded)?;
        }
        if has_shifts {
            fields.serialize_field("shifts", &self.shifts)?;
        }
        fields.end()
    }
}

/// Reads one of the last fields, which may be absent. The peer protocol has no field names, so there the message just ends early. A plan
/// must therefore be the last thing in a message.
fn trailing<'de, T: Deserialize<'de> + Default, D: Deserializer<'de>>(deserializer: D) -> Result<T, D::Error> {
    let has_names = deserializer.is_human_readable();
    T::deserialize(deserializer).or_else(|error| if has_names { Err(error) } else { Ok(T::default()) })
}

/// Differences between two plans.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// Replicas on nodes that did not have the shard before. They must be copied.
    pub replicas: usize,
    /// Shards that another node owned before.
    pub owners: usize,
    /// Replicas of the system shard on nodes that did not have it before.
    pub system: usize,
}

impl Plan {
    /// Makes the first plan of a cluster. Without candidates it has no shards.
    ///
    /// The system shard starts on all members, and the first one owns it, because its group is founded before there is a plan.
    /// The next plan reduces it to as many replicas as any other shard.
    pub fn first(candidates: &[Candidate], shards: u16, replicas: u16) -> Self {
        let nothing = Self { replicas, shards: vec![Vec::new(); usize::from(shards)], ..Self::default() };
        let mut first = nothing.next(candidates).unwrap_or(Self { epoch: 1, replicas, ..Self::default() });
        first.system = (0..first.members.len()).map(|place| place as u16).collect();
        first
    }

    /// Makes the plan after this one for a cluster of these candidates. Everything moves away from other nodes. `None` if
    /// nothing would change, or without candidates. Their order does not matter. Of more than [`MEMBERS_MAX`] candidates,
    /// current members are preferred, then the lowest ids.
    ///
    /// Guarantees, in order of priority:
    ///
    /// 1. Every shard has `replicas` replicas on different nodes, or one on every node if there are fewer.
    /// 2. Its replicas are in as many zones as possible, with as few in one zone as possible: as even over zones as their
    ///    numbers of nodes allow, within one.
    /// 3. Every node holds its share of the replicas, rounded down or up. Shares are proportional to weight, but no node holds
    ///    a shard twice, and no zone holds more or less than guarantee 2 allows. Nodes limited by this split what the limit
    ///    leaves them by weight, and the other nodes split the rest by weight. So two nodes of equal weight hold equally many,
    ///    within one, if there are no zones, if all zones have equally many nodes, or if both are in the same zone.
    /// 4. Every node owns its share of the shards, proportional to weight, rounded down or up. If a zone or a node is limited
    ///    by 2 or 3, this may be off by one more.
    /// 5. Few replicas move: those whose nodes are gone, those that their zone may not keep, those above the share of their
    ///    node, and those that must make way for them. Then, few owners change. Ties go to the highest rendezvous weight
    ///    (Thaler and Ravishankar 1998), so that any two nodes share about equally many shards, and the shards of a failed node
    ///    pass to many others.
    ///
    /// If any candidate has a region, guarantee 2 holds for regions first, and then for the zones within each region. Guarantee 3
    /// then holds for whole regions, and for nodes within their region, off by one more. An owner is in the first preferred region
    /// that has a replica of its shard, and guarantee 4 gives way to that. Preferences move no replica.
    ///
    /// If nodes share a machine, guarantee 2 also holds for the machines within each zone, and guarantees 3 and 4 give way as they
    /// do for regions. If one of two regions or zones must hold a majority, it is one with several zones or machines, if possible.
    ///
    /// The system shard is placed separately and counts towards no share. Guarantees 1 and 2 hold for it too. Then few of its
    /// replicas move, and its owner stays if it is still there and no replica is in a more preferred region. Weights do not matter
    /// to it.
    ///
    /// Guarantees 3 to 5 hold for the rows without their shifts. A shift ends when its row changes, or when it would break another
    /// guarantee.
    ///
    /// The result is stable: it has no next plan for the same candidates.
    ///
    /// A full node gets no replica that it lacks, if another node can take it. Only the spread over regions comes before that, and
    /// the result need not be stable then.
    pub fn next(&self, candidates: &[Candidate]) -> Option<Self> {
        let candidates = self.chosen(candidates);
        if candidates.is_empty() || self.shards.is_empty() || self.replicas == 0 {
            return None;
        }
        let place = |before: &u16| {
            let node = self.members.get(usize::from(*before))?.node;
            candidates.binary_search_by_key(&node, |candidate| candidate.member.node).ok()
        };
        let before = |row: &Vec<u16>| next::Before {
            replicas: row.iter().filter_map(place).collect(),
            owner: row.first().and_then(place),
        };
        let rows_before: Vec<next::Before> = self.shards.iter().map(before).collect();
        let row = |places: Vec<usize>| -> Vec<u16> { places.into_iter().map(|place| place as u16).collect() };
        let regions = Regions::new(&candidates.iter().map(Candidate::site).collect::<Vec<_>>());
        let mut rows = nested::place(&candidates, &regions, &rows_before, self.replicas.into());
        let system_before = before(&self.system);
        let mut system = system::place(&candidates, &regions, &system_before, self.replicas.into());
        let mut diversion = Diversion::new(&candidates, &regions, &rows);
        for (shard, (row, before)) in rows.iter_mut().zip(&rows_before).enumerate() {
            diversion.divert(ShardId(shard as u16), row, before);
        }
        diversion.divert(SYSTEM_SHARD, &mut system, &system_before);
        system[1..].sort_unstable();
        let shards: Vec<_> = owners::choose(rows, &rows_before, &candidates, &regions).into_iter().map(row).collect();
        let shifts = self.lasting_shifts(&shards, &candidates, &regions);
        let system = row(system);
        let members: Vec<Member> = candidates.into_iter().map(|candidate| candidate.member).collect();
        let changes =
            (&members, &shards, &system, &shifts) != (&self.members, &self.shards, &self.system, &self.shifts);
        changes.then(|| Self { epoch: self.epoch + 1, members, shards, system, shifts, ..*self })
    }

    /// Makes the next plan, with `count` shards. Each new shard is placed like the one from which it splits off, and all
    /// shifts end. `None` unless doubling once or several times leads to `count`.
    pub fn doubled_to(&self, count: u16) -> Option<Self> {
        (count > self.shards() && part::is_reachable(self.shards(), count)).then(|| Self {
            epoch: self.epoch + 1,
            shards: self.shards.iter().cycle().take(count.into()).cloned().collect(),
            founded: Some(self.founded()),
            shifts: Vec::new(),
            ..self.clone()
        })
    }

    /// Makes the next plan, with more replicas per shard. `None` unless `replicas` is higher, and there are that many candidates.
    pub fn raised_to(&self, replicas: u16, candidates: &[Candidate]) -> Option<Self> {
        if replicas <= self.replicas || candidates.len() < usize::from(replicas) {
            return None;
        }
        Self { replicas, ..self.clone() }.next(candidates)
    }

    /// Makes the next plan, in which some followers have changed places, so that no node owns much more than its fair share while
    /// another is away. This plan must be right for the candidates. `None` if no exchange is needed or helps, or a node is full.
    pub fn with_exchanges(&self, candidates: &[Candidate]) -> Option<Self> {
        let candidates = self.chosen(candidates);
        let are_members = candidates.iter().map(|candidate| &candidate.member).eq(&self.members);
        if !are_members || candidates.iter().any(|candidate| candidate.full.is_some()) {
            return None;
        }

        let shards = exchanges::make(&self.shards, &candidates);
        if shards == self.shards {
            return None;
        }

        let regions = Regions::new(&candidates.iter().map(Candidate::site).collect::<Vec<_>>());
        let shifts = self.lasting_shifts(&shards, &candidates, &regions);
        let exchanged = Self { epoch: self.epoch + 1, shards, shifts, ..self.clone() };
        // If the plan after it moved replicas again, the two could take turns for ever.
        let is_stable = exchanged.next(&candidates).is_none_or(|next| next.changes_since(&exchanged).replicas == 0);
        is_stable.then_some(exchanged)
    }

    /// True if this plan may follow `before`: it is for the same founding, and has no fewer shards.
    pub fn continues(&self, before: &Self) -> bool {
        self.founded() == before.founded() && self.shards() >= before.shards()
    }

    /// Returns the candidates that fit into a plan, ascending by id, each node once.
    fn chosen(&self, candidates: &[Candidate]) -> Vec<Candidate> {
        let mut chosen = candidates.to_vec();
        chosen.sort_unstable_by(|one, other| one.member.cmp(&other.member));
        chosen.dedup_by_key(|candidate| candidate.member.node);
        if chosen.len() > MEMBERS_MAX {
            let is_member = |node: NodeId| self.members.binary_search_by_key(&node, |member| member.node).is_ok();
            chosen.sort_by_key(|candidate| !is_member(candidate.member.node));
            chosen.truncate(MEMBERS_MAX);
            chosen.sort_unstable_by_key(|candidate| candidate.member.node);
        }
        chosen
    }

    /// Counts the differences from the plan `before`.
    pub fn changes_since(&self, before: &Self) -> Changes {
        let copied = |shard: ShardId| {
            let had = |node: NodeId| before.replicas_of(shard).any(|member| member.node == node);
            self.replicas_of(shard).filter(|member| !had(member.node)).count()
        };
        let mut changes = Changes { system: copied(SYSTEM_SHARD), ..Changes::default() };
        for shard in (0..self.shards()).map(ShardId) {
            changes.replicas += copied(shard);
            let owners = [before, self].map(|plan| plan.owner_of(shard).map(|member| member.node));
            changes.owners += usize::from(owners[0].is_some() && owners[0] != owners[1]);
        }
        changes
    }

    /// True if a plan that was received or stored is well-formed.
    pub fn is_sound(&self) -> bool {
        let sound = |row: &Vec<u16>| {
            let mut places = row.clone();
            places.sort_unstable();
            places.dedup();
            !row.is_empty() && places.len() == row.len() && row.iter().all(|p| usize::from(*p) < self.members.len())
        };
        let is_table =
            self.members.is_sorted_by(|one, other| one.node < other.node) && self.members.len() <= MEMBERS_MAX;
        let is_doubled = |founded| founded < self.shards() && part::is_reachable(founded, self.shards());
        let has_count = self.shards.len() <= part::SHARDS_MAX.into() && self.founded.is_none_or(is_doubled);
        let mut rows = self.shards.iter().chain([&self.system]).chain(self.shifts.iter().map(|shift| &shift.row));
        self.epoch > 0 && is_table && has_count && self.has_sound_shifts() && rows.all(sound)
    }

    /// True if `node` is one of the members.
    pub fn names(&self, node: NodeId) -> bool {
        self.members.binary_search_by_key(&node, |member| member.node).is_ok()
    }

    /// A majority of a shard's copies. Leaving nodes stay in the plan while fewer others remain.
    pub fn majority(&self) -> usize {
        usize::from(self.replicas) / 2 + 1
    }

    /// The number of shards at the cluster's founding, by which keys are hashed.
    pub fn founded(&self) -> u16 {
        self.founded.unwrap_or(self.shards())
    }

    /// True if the plan has more shards than the cluster was founded with.
    pub fn is_doubled(&self) -> bool {
        self.founded.is_some()
    }

    /// The wanted number of shards, without the system shard. It never falls. Until all have split, some do not exist yet.
    pub fn shards(&self) -> u16 {
        self.shards.len() as u16
    }

    /// The members, ascending by id.
    pub fn members(&self) -> &[Member] {
        &self.members
    }

    /// The nodes that hold `shard`, the owner first. Empty for an unknown shard. [`SYSTEM_SHARD`] is allowed.
    pub fn replicas_of(&self, shard: ShardId) -> impl Iterator<Item = &Member> {
        self.row_of(shard).iter().filter_map(|place| self.members.get(usize::from(*place)))
    }

    fn row_of(&self, shard: ShardId) -> &[u16] {
        match (shard, self.shift_of(shard)) {
            (SYSTEM_SHARD, _) => &self.system,
            (_, Some(shift)) => &shift.row,
            _ => self.shards.get(usize::from(shard.0)).unwrap_or(const { &Vec::new() }),
        }
    }

    /// The nodes that hold the system shard, the owner first.
    pub fn system_replicas(&self) -> impl Iterator<Item = &Member> {
        self.replicas_of(SYSTEM_SHARD)
    }

    /// The planned owner of `shard`.
    pub fn owner_of(&self, shard: ShardId) -> Option<&Member> {
        self.replicas_of(shard).next()
    }

    /// The shards with a replica on `node`, ascending, which puts the system shard last.
    pub fn hosted_by(&self, node: NodeId) -> Vec<ShardId> {
        let hosts = |shard: &ShardId| self.replicas_of(*shard).any(|member| member.node == node);
        (0..self.shards()).map(ShardId).chain([SYSTEM_SHARD]).filter(hosts).collect()
    }
}

#[cfg(test)]
mod exchanges_test;
#[cfg(test)]
mod machines_test;
#[cfg(test)]
mod regions_test;
#[cfg(test)]
pub(crate) mod tests;
