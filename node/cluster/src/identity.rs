//! Identity of a data directory: a random node id that is never reused, the one founding record that the node has accepted, and
//! the one cluster that it has joined. A directory never changes its cluster. Every change is on disk before it takes effect.
//!
//! The address may change at any start, as a pod's does when it is rescheduled; other nodes find this one by its id.
//! [`super::bootstrap`] checks that a directory at a new address is not a copy of one still in use.

use std::io;
use std::time::Duration;

use berth_shared::cluster_version::ClusterVersion;
use berth_shared::ids::{ClusterId, NodeId};
use berth_shared::planted::{self, Bug};
use berth_shared::round_trip::ELECTION_TIMEOUT;
use berth_shared::seam::Random;
use berth_shared::views::report::Member;
use serde::{Deserialize, Serialize};

use super::bootstrap::InitRecord;
use berth_node_storage::checked_json;
use berth_node_storage::disk::Disk;
use berth_node_transport::hex_ids;

/// Name of the identity file in the data directory.
pub const FILE: &str = "identity.json";
/// A second copy of it. It is written first, so it never lacks a change that has taken effect.
pub const COPY: &str = "identity.copy.json";
/// The layout of a directory without a cluster version. Version 1 was written by a program that kept one copy of every shard.
const LAYOUT_VERSION: u32 = 2;
/// Has a cluster version.
const LAYOUT_VERSION_WITH_CLUSTER_VERSION: u32 = 3;

/// Content of the identity file, as JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    layout_version: u32,
    #[serde(with = "hex_ids::node")]
    pub node: NodeId,
    /// This node's own peer address, as configured for this start.
    pub address: String,
    /// The address of the previous start, if it was a different one. Cleared once the node is known not to run there any more.
    #[serde(skip)]
    pub(super) moved_from: Option<String>,
    /// The record that this node has accepted. Once set, only an operator's `--init` replaces it, and nothing after `cluster`
    /// is set.
    pub accepted: Option<InitRecord>,
    /// The cluster that this node has joined. Never changes once set.
    #[serde(with = "hex_ids::optional_cluster")]
    pub cluster: Option<ClusterId>,
    /// True if groups were started on this directory's data. Never changes once set. Without their votes and logs the node
    /// would break its promises to others, and could not even tell that it had made any (rule R2).
    ///
    /// Missing in the oldest directories, which get it at their next start.
    #[serde(default)]
    pub hosted: bool,
    /// True if this node has bootstrapped its groups of the first plan. Never changes once set, because a group bootstrapped
    /// twice would be two groups.
    #[serde(default)]
    pub founded: bool,
    /// True if this node has ever been ready.
    #[serde(default)]
    pub was_ready: bool,
    /// True if the node's groups of the first plan begin with an archive. Until `founded` is set too, they are not whole.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_restoring: bool,
    /// What the founders have agreed to begin with, as this node gossips it; empty if it had no archive to look at.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub beginning: String,
    /// True if a long opening of the files has begun that is not finished.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_opening: bool,
    /// The members of the newest plan, unless they are just the founders at their first addresses.
    #[serde(default, skip_serializing_if = "Vec::is_empty", with = "hex_ids::members")]
    planned_members: Vec<Member>,
    /// Rises whenever a peer has shown that the journal has gone back.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub journal_generation: u64,
    /// Set after a start from an older copy of the disk. The replicas of all other shards wait for confirmation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub confirmed_shards: Option<Vec<u16>>,
    /// The cluster's number of shards, once a node without a founding record has seen it in a plan.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    planned_shards: Option<u16>,
    /// The highest version that the cluster is known to have committed, if it has committed one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    cluster_version: Option<ClusterVersion>,
    /// The longest election time-out on which a lease may still rest, if it is longer than within one data centre.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    election_timeout_millis: Option<u16>,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// Role of a node in the cluster that it has joined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// One of the founding members.
    Member,
    /// A node that came later and may have no place in the plan yet.
    Joining,
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the data directory's identity cannot be read or written: {0}")]
    Disk(#[from] io::Error),
    #[error(
        "{FILE} in the data directory is damaged: {0}. {COPY} cannot replace it: put the file back, or start with an empty data directory"
    )]
    Damaged(#[from] serde_json::Error),
    #[error("{file} is there, but {FILE} is missing beside it: put it back, or start with an empty data directory")]
    Missing { file: String },
    #[error(
        "{file} is there, but {FILE} beside it says that this node has joined no cluster: put the right one back, or start \
         with an empty data directory"
    )]
    Foreign { file: String },
    #[error(
        "the data directory has the identities of two nodes: {FILE} is that of {first}, and {COPY} that of {copy}. One of them \
         was copied from another node's directory. Remove that file, and start this node again"
    )]
    TwoNodes { first: String, copy: String },
    #[error("{file} is not one of Berth's files, and this release needs that name: move it out of the data directory")]
    NameTaken { file: String },
    #[error(
        "the data directory has layout version 1, of the program that kept one copy of every shard: it cannot be taken over; \
         start with an empty data directory"
    )]
    OneCopy,
    #[error(
        "the data directory has layout version {0}, and this program knows none after {LAYOUT_VERSION_WITH_CLUSTER_VERSION}: start a later release"
    )]
    LayoutVersion(u32),
    #[error("{}", committed.refusal(*supported))]
    Outdated { committed: ClusterVersion, supported: ClusterVersion },
    #[error(
        "the data directory belongs to {what} {stored}, but the configuration says {configured}: this is fixed when a \
         cluster first starts. Put the setting back; cluster.shards can also be removed. For more shards, use `berth split`. \
         cluster.replicas can be raised once the cluster runs. Only a restore into a new cluster gives fewer shards or replicas"
    )]
    Changed { what: &'static str, stored: String, configured: String },
}

/// Fields common to all versions of the file.
#[derive(Deserialize)]
struct Layout {
    layout_version: u32,
}

impl Identity {
    /// Like [`Self::load`], and stores the identity unless both files have it.
    pub fn open(disk: &dyn Disk, random: &dyn Random, address: &str, data_files: &[&str]) -> Result<Self, Error> {
        let identity = Self::load(disk, random, address, data_files)?;
        if !identity.is_stored_twice(disk) {
            identity.write(disk)?;
        }
        Ok(identity)
    }

    /// Reads the identity of the data directory, or makes a new one if the directory is empty. Writes nothing. Refuses `data_files`
    /// without an identity that has joined a cluster, because they belong to another node.
    pub fn load(disk: &dyn Disk, random: &dyn Random, address: &str, data_files: &[&str]) -> Result<Self, Error> {
        let data_file = || -> Result<Option<String>, io::Error> {
            for file in data_files {
                if disk.holds(file)? {
                    return Ok(Some(disk.describe(file)));
                }
            }
            Ok(None)
        };
        let Some(mut stored) = Self::read(disk)? else {
            if let Some(file) = data_file()? {
                return Err(Error::Missing { file });
            }
            let mut identity = Self::fresh(NodeId(random.next_u64()), address);
            if planted::is(Bug::ReuseNodeId) {
                identity.node = NodeId(xxhash_rust::xxh3::xxh3_64(address.as_bytes()));
            }
            return Ok(identity);
        };
        if stored.address != address {
            stored.moved_from = Some(std::mem::replace(&mut stored.address, address.to_owned()));
        }
        if stored.cluster.is_none()
            && let Some(file) = data_file()?
        {
            return Err(Error::Foreign { file });
        }
        Ok(stored)
    }

    /// Writes both files again if one of them is damaged or missing. A failure is only logged, so that a node on a full disk still
    /// starts. Blocks.
    pub fn renew(&self, disk: &dyn Disk) {
        if !self.is_stored_twice(disk)
            && let Err(error) = self.write(disk)
        {
            tracing::warn!(%error, "cannot renew {FILE} and its copy");
        }
    }

    /// Reads the file, or its copy if that is damaged or missing. A layout that this program does not know is no damage.
    ///
    /// If the two name different nodes, only an operator can tell which is right: store and journal have no node id, and pods may
    /// swap their addresses.
    fn read(disk: &dyn Disk) -> Result<Option<Self>, Error> {
        let found = Self::read_file(disk, FILE);
        if let Ok(Some(first)) = &found
            && let Ok(Some(copy)) = Self::read_file(disk, COPY)
            && first.node != copy.node
        {
            let named = |identity: &Self| format!("node {} at {}", identity.node, identity.address);
            return Err(Error::TwoNodes { first: named(first), copy: named(&copy) });
        }
        if matches!(found, Ok(None) | Err(Error::Disk(_) | Error::Damaged(_)))
            && let Ok(Some(copy)) = Self::read_file(disk, COPY)
        {
            tracing::warn!("{FILE} is damaged or missing, and is restored from {COPY}");
            return Ok(Some(copy));
        }
        found
    }

    fn read_file(disk: &dyn Disk, name: &str) -> Result<Option<Self>, Error> {
        let Some(bytes) = disk.read_small(name)? else { return Ok(None) };
        match checked_json::decode::<Layout>(&bytes)?.layout_version {
            LAYOUT_VERSION | LAYOUT_VERSION_WITH_CLUSTER_VERSION => Ok(Some(checked_json::decode(&bytes)?)),
            1 => Err(Error::OneCopy),
            other => Err(Error::LayoutVersion(other)),
        }
    }

    fn is_stored_twice(&self, disk: &dyn Disk) -> bool {
        [FILE, COPY].iter().all(|name| disk.read_small(name).ok().flatten() == self.encode().ok())
    }

    fn encode(&self) -> serde_json::Result<Vec<u8>> {
        let address = self.moved_from.as_ref().unwrap_or(&self.address).clone();
        checked_json::encode(&Self { address, ..self.clone() })
    }

    /// A node that has accepted nothing.
    pub(super) fn fresh(node: NodeId, address: &str) -> Self {
        let address = address.to_owned();
        Self {
            layout_version: LAYOUT_VERSION,
            node,
            address,
            moved_from: None,
            accepted: None,
            cluster: None,
            hosted: false,
            founded: false,
            was_ready: false,
            is_restoring: false,
            beginning: String::new(),
            is_opening: false,
            planned_members: Vec::new(),
            journal_generation: 0,
            confirmed_shards: None,
            planned_shards: None,
            cluster_version: None,
            election_timeout_millis: None,
        }
    }

    /// Replaces the file atomically. The new content is durable on return. Blocks. A new address is not stored before it is
    /// settled, so that a start after a crash checks again whether the directory is a copy.
    pub fn write(&self, disk: &dyn Disk) -> Result<(), Error> {
        let bytes = self.encode()?;
        disk.write_small(COPY, &bytes)?;
        Ok(disk.write_small(FILE, &bytes)?)
    }

    /// True if the address differs from that of the previous start.
    pub fn has_moved(&self) -> bool {
        self.moved_from.is_some()
    }

    /// Accepts the new address for good.
    pub fn accept_address(&mut self) {
        self.moved_from = None;
    }

    /// True if the directory is new, or its cluster has not reached the lowest version that this release writes.
    pub fn is_below_floor(&self) -> bool {
        self.cluster_version < Some(ClusterVersion::FLOOR)
    }

    /// The version with which the node runs: the highest that its cluster is known to have committed, and at least the floor.
    pub fn cluster_version(&self) -> ClusterVersion {
        self.cluster_version.unwrap_or(ClusterVersion::FLOOR).max(ClusterVersion::FLOOR)
    }

    /// Notes a committed version. Older programs refuse the directory from then on.
    pub fn raise_cluster_version(&mut self, version: ClusterVersion) {
        if Some(version) > self.cluster_version {
            (self.cluster_version, self.layout_version) = (Some(version), LAYOUT_VERSION_WITH_CLUSTER_VERSION);
        }
    }

    /// The longest election time-out that this node may have promised to an owner (rule R2).
    pub fn election_timeout(&self) -> Duration {
        self.election_timeout_millis.map_or(ELECTION_TIMEOUT.local(), |millis| Duration::from_millis(millis.into()))
    }

    /// Notes a time-out in the whole milliseconds in which it is promised.
    pub fn note_election_timeout(&mut self, timeout: Duration) {
        let millis = u16::try_from(timeout.as_millis()).unwrap_or(u16::MAX);
        self.election_timeout_millis = (timeout > ELECTION_TIMEOUT.local()).then_some(millis);
    }

    /// Refuses a program that supports less than the committed version.
    pub fn check_program(&self, supported: ClusterVersion) -> Result<(), Error> {
        let committed = self.cluster_version();
        if committed > supported { Err(Error::Outdated { committed, supported }) } else { Ok(()) }
    }

    /// Role in the cluster; `None` until the node has joined one.
    pub fn role(&self) -> Option<Role> {
        self.cluster.map(|_| if self.record().is_some() { Role::Member } else { Role::Joining })
    }

    /// The cluster's founding record, if this node is a founding member.
    pub fn record(&self) -> Option<&InitRecord> {
        self.accepted.as_ref().filter(|record| Some(record.cluster) == self.cluster)
    }

    /// The number of shards of the cluster that this node has joined, if it is stored here.
    pub fn shards(&self) -> Option<u16> {
        self.record().map(|record| record.shards).or(self.planned_shards)
    }

    /// The members at their founding addresses. Empty if this node came later.
    pub(super) fn founders(&self) -> &[Member] {
        self.record().map_or_default(|record| record.members.as_slice())
    }

    /// The members, at the addresses at which this node last knew them.
    pub fn last_members(&self) -> &[Member] {
        if self.planned_members.is_empty() { self.founders() } else { &self.planned_members }
    }

    /// Notes where the planned members run.
    pub fn note_members(&mut self, members: &[Member]) {
        let founders = self.founders();
        let are_founders = members.len() == founders.len() && members.iter().all(|member| founders.contains(member));
        self.planned_members = if are_founders { Vec::new() } else { members.to_vec() };
    }

    /// Notes the number of shards in the cluster's plan, unless the founding record has it.
    pub fn note_shards(&mut self, planned: u16) {
        if self.record().is_none() {
            self.planned_shards = Some(planned);
        }
    }

    /// Refuses a configuration that contradicts the stored numbers, or an accepted record that may still found a cluster.
    pub fn check_settings(&self, shards: Option<u16>, replicas: u16) -> Result<(), Error> {
        let record = if self.cluster.is_some() { self.record() } else { self.accepted.as_ref() };
        if let Some((stored, configured)) = record.map(|record| record.shards).or(self.planned_shards).zip(shards) {
            unchanged("a cluster whose founding number of shards is", &stored, &configured)?;
        }
        let Some(record) = record else { return Ok(()) };
        unchanged("a cluster whose number of replicas per shard is", &record.replicas, &replicas)
    }

    /// Refuses to go on with another number of shards than the cluster's plan has, which would misroute keys.
    pub fn check_plan(&self, planned: u16, configured: u16) -> Result<(), Error> {
        unchanged("a cluster whose founding number of shards is", &planned, &configured)
    }
}

fn unchanged<T: PartialEq + ToString>(what: &'static str, stored: &T, configured: &T) -> Result<(), Error> {
    if stored == configured {
        return Ok(());
    }
    Err(Error::Changed { what, stored: stored.to_string(), configured: configured.to_string() })
}

#[cfg(test)]
mod tests {
    use berth_shared::seam::random::SeededRandom;

    use super::*;
    use berth_node_storage::disk::SimulatedDisk;

    fn open(disk: &SimulatedDisk, address: &str) -> Result<Identity, Error> {
        Identity::open(disk, &SeededRandom::new(1), address, &["journal.redb"])
    }

    fn record(identity: &Identity) -> InitRecord {
        let member = Member { node: identity.node, address: identity.address.clone() };
        InitRecord { cluster: ClusterId(7), members: vec![member], shards: 64, replicas: 3 }
    }

    #[test]
    fn the_wait_of_an_older_disk_is_stored() {
        let disk = SimulatedDisk::new();
        let mut stored = serde_json::to_value(open(&disk, "a:1").unwrap()).unwrap();
        assert!(stored.get("journal_generation").is_none() && stored.get("confirmed_shards").is_none());

        (stored["journal_generation"], stored["confirmed_shards"]) = (2.into(), serde_json::json!([0, 65535]));
        serde_json::from_value::<Identity>(stored).unwrap().write(&disk).unwrap();
        let identity = open(&disk, "a:1").unwrap();
        assert_eq!((identity.journal_generation, identity.confirmed_shards), (2, Some(vec![0, u16::MAX])));
    }

    #[test]
    fn planned_addresses_replace_the_founding_ones() {
        let disk = SimulatedDisk::new();
        let mut identity = open(&disk, "a:1").unwrap();
        let founding = record(&identity);
        (identity.accepted, identity.cluster) = (Some(founding.clone()), Some(founding.cluster));
        identity.note_members(&founding.members);
        assert_eq!(identity.last_members(), founding.members);
        assert!(serde_json::to_value(&identity).unwrap().get("planned_members").is_none());

        let moved = [Member { node: identity.node, address: "b:1".to_owned() }];
        identity.note_members(&moved);
        identity.write(&disk).unwrap();
        assert_eq!(open(&disk, "a:1").unwrap().last_members(), moved);
        let sample = serde_json::json!([{ "node": identity.node.to_string(), "address": "b:1" }]);
        assert_eq!(serde_json::to_value(&identity).unwrap()["planned_members"], sample);
    }

    #[test]
    fn an_identity_stays_with_its_directory_wherever_that_is_started() {
        let disk = SimulatedDisk::new();
        let mut first = open(&disk, "a:1").unwrap();
        assert_eq!(open(&disk, "a:1").unwrap(), first);
        assert_eq!(first.role(), None);
        let moved = open(&disk, "b:1").unwrap();
        assert_eq!((moved.node, &*moved.address, moved.moved_from.as_deref()), (first.node, "b:1", Some("a:1")));
        moved.write(&disk).unwrap();
        let mut moved = open(&disk, "b:1").unwrap();
        assert!(moved.has_moved(), "other changes do not accept the address");
        moved.accept_address();
        moved.write(&disk).unwrap();
        assert!(!open(&disk, "b:1").unwrap().has_moved());
        first.accepted = Some(record(&first));
        assert!(matches!(first.check_settings(Some(32), 3), Err(Error::Changed { .. })), "it may be complete already");
        first.cluster = Some(ClusterId(7));
        first.write(&disk).unwrap();
        assert_eq!(open(&disk, "a:1").unwrap(), first);
        assert_eq!(first.role(), Some(Role::Member));
        first.check_settings(Some(64), 3).unwrap();
        assert!(matches!(first.check_settings(Some(32), 3), Err(Error::Changed { .. })));
        assert!(matches!(first.check_settings(Some(64), 5), Err(Error::Changed { .. })));
        first.cluster = Some(ClusterId(8));
        assert_eq!(first.role(), Some(Role::Joining), "it accepted a record of another cluster");
        first.check_settings(Some(32), 3).unwrap();
    }

    /// Stored sample of a node that has joined later.
    #[test]
    fn a_later_node_stores_the_number_of_shards() {
        let sample = r#"{"layout_version":2,"node":"00000000000000ab","address":"a:1","accepted":null,"cluster":"00000000000000000000000000000007","hosted":false,"founded":false,"was_ready":false,"planned_shards":10}"#;
        let mut identity = Identity { cluster: Some(ClusterId(7)), ..Identity::fresh(NodeId(0xab), "a:1") };
        assert_eq!(identity.shards(), None);
        identity.note_shards(10);
        assert_eq!(serde_json::to_string(&identity).unwrap(), sample);
        assert_eq!(serde_json::from_str::<Identity>(sample).unwrap().shards(), Some(10));
        identity.check_settings(None, 3).unwrap();
        identity.check_settings(Some(10), 3).unwrap();
        assert!(matches!(identity.check_settings(Some(64), 3), Err(Error::Changed { .. })));
    }

    #[test]
    fn data_without_its_identity_is_not_started_on() {
        let orphan = SimulatedDisk::new();
        orphan.open("journal.redb").unwrap();
        assert!(matches!(open(&orphan, "a:1"), Err(Error::Missing { .. })));
        let disk = SimulatedDisk::new();
        let identity = open(&disk, "a:1").unwrap();
        disk.open("journal.redb").unwrap();
        assert!(matches!(open(&disk, "a:1"), Err(Error::Foreign { .. })));
        Identity { cluster: Some(ClusterId(1)), ..identity }.write(&disk).unwrap();
        open(&disk, "a:1").unwrap();
        disk.write_small(FILE, b"{").unwrap();
        disk.write_small(COPY, b"{").unwrap();
        assert!(matches!(open(&disk, "a:1"), Err(Error::Damaged(_))));
    }

    #[test]
    fn a_flipped_bit_in_either_file_is_repaired() {
        let disk = SimulatedDisk::new();
        let identity = Identity { cluster: Some(ClusterId(1)), hosted: true, ..open(&disk, "a:1").unwrap() };
        identity.write(&disk).unwrap();
        let sound = disk.read_small(FILE).unwrap().unwrap();
        for (name, bit) in (0..sound.len() * 8).flat_map(|bit| [(FILE, bit), (COPY, bit)]) {
            let mut bytes = sound.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            disk.write_small(name, &bytes).unwrap();
            assert_eq!(open(&disk, "a:1").unwrap(), identity, "bit {bit} of {name}");
            assert_eq!(disk.read_small(name).unwrap().unwrap(), sound);
        }
    }

    #[test]
    fn other_layouts_are_refused_with_a_clear_line() {
        let disk = SimulatedDisk::new();
        let one_copy = br#"{"layout_version":1,"node":5,"cluster":6,"shards":64,"members":["a:1"],"address":"a:1"}"#;
        disk.write_small(FILE, one_copy).unwrap();
        let line = open(&disk, "a:1").unwrap_err().to_string();
        assert!(line.contains("one copy of every shard") && line.contains("empty data directory"), "{line}");
        disk.write_small(FILE, br#"{"layout_version":4}"#).unwrap();
        assert!(matches!(open(&disk, "a:1"), Err(Error::LayoutVersion(4))));
    }

    /// Stored sample of layout version 3.
    #[test]
    fn a_committed_cluster_version_changes_the_layout() {
        let sample = r#"{"layout_version":3,"node":"00000000000000ab","address":"a:1","accepted":null,"cluster":null,"hosted":false,"founded":false,"was_ready":false,"cluster_version":8}"#;
        let mut identity = Identity::fresh(NodeId(0xab), "a:1");
        identity.raise_cluster_version(ClusterVersion(8));
        assert_eq!(serde_json::to_string(&identity).unwrap(), sample);
        let disk = SimulatedDisk::new();
        disk.write_small(FILE, sample.as_bytes()).unwrap();
        assert_eq!(open(&disk, "a:1").unwrap(), identity);
    }

    /// Stored sample: directories in use must stay readable.
    #[test]
    fn ids_are_written_as_logs_show_them() {
        let disk = SimulatedDisk::new();
        let mut identity = Identity::fresh(NodeId(0xab), "a:1");
        identity.accepted = Some(record(&identity));
        identity.cluster = Some(ClusterId(7));
        identity.write(&disk).unwrap();
        let text = String::from_utf8(disk.read_small(FILE).unwrap().unwrap()).unwrap();
        let before = r#"{"layout_version":2,"node":"00000000000000ab","address":"a:1","accepted":{"cluster":"00000000000000000000000000000007","members":[{"node":"00000000000000ab","address":"a:1"}],"shards":64,"replicas":3},"cluster":"00000000000000000000000000000007"}"#;
        let sample = before.replace(r#"7"}"#, r#"7","hosted":false,"founded":false,"was_ready":false}"#);
        let parse = |text: &str| serde_json::from_str::<serde_json::Value>(text).unwrap();
        let mut written = parse(&text);
        written.as_object_mut().unwrap().remove("checksum").unwrap();
        assert_eq!(written, parse(&sample));
        assert_eq!(serde_json::from_str::<Identity>(&sample).unwrap(), identity);
        assert_eq!(serde_json::from_str::<Identity>(before).unwrap(), identity, "as it was before the marks");
    }
}
