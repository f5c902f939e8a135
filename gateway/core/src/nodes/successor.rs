//! Follows a new cluster of the same installation when the gateway's own cluster is gone, as after the loss of all node pods.
//!
//! 1. It looks for a successor only at its seeds. The greeting checks the installation and the peer credential, exactly as at the
//!    gateway's start. Without a configured installation, any cluster could pass that, so the gateway only reports what it finds.
//! 2. It stays with its cluster while any node of that is connected.
//! 3. It never returns to a cluster that it has left, so requests do not alternate between two histories.
//! 4. It follows only a cluster that was restored. An empty one would answer as if no entity had ever existed, so the gateway serves
//!    nothing until it is restarted, or until its own cluster or a restored one appears.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Weak};
use std::time::Duration;

use berth_shared::ids::{ClusterId, SYSTEM_SHARD};
use berth_shared::net::seeds::Seeds;
use berth_shared::protocol::peer::{Class, Client, Role};
use berth_shared::protocol::status::{self, Parts};
use berth_shared::seam::{BootInstant, Seams};
use berth_shared::views::report::{Member, NodeReport, ReplicaReport};
use futures_util::future::join_all;

use super::members::Members;
use super::{Change, Connections, Snapshot};

/// Interval between checks, and time limit for the seeds' answers.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// Time without a node of its cluster after which the gateway follows a successor that answers at every seed.
const GONE_AFTER: Duration = Duration::from_secs(10);
/// The same while a seed does not answer, because the gateway may only be cut off from its cluster.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(60);
/// Maximum time between two lookups of a seed name during the search.
const REFRESH_MAX: Duration = Duration::from_secs(5);
/// Number of former clusters that are remembered.
const FORMER_MAX: usize = 64;

/// The clusters that this gateway has left.
#[derive(Clone, Debug, Default)]
pub(super) struct Succession {
    /// How often the gateway has followed another cluster.
    pub(super) count: u64,
    /// Oldest first.
    former: Vec<ClusterId>,
    last: Option<Replacement>,
}

/// One cluster taking the place of another. Displays as a sentence for operators.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Replacement {
    old: ClusterId,
    new: ClusterId,
    /// True if the new cluster began with an archive.
    pub(crate) is_restored: bool,
    /// True if the gateway has an installation's name, by which it knows a successor from a stranger.
    is_named: bool,
}

/// Connections to the seeds that accept any cluster of the installation. No client's request uses them.
struct Search {
    seeds: Seeds,
    scouts: BTreeMap<String, Client>,
}

/// A cluster that serves at a seed.
struct ServingCluster {
    cluster: ClusterId,
    is_restored: bool,
    seed: String,
    members: Vec<Member>,
}

/// Looks for a successor whenever no node of the cluster is connected, until the connections are dropped.
pub(super) async fn follow(connections: Weak<Connections>, seams: Seams) {
    let (mut connected_at, mut search) = (seams.clock.now(), None);
    loop {
        seams.spawner.sleep(LOOK_INTERVAL).await;
        let Some(connections) = connections.upgrade() else { return };
        let (snapshot, now) = (connections.snapshot.load_full(), seams.clock.now());
        let Some(ours) = snapshot.cluster.filter(|_| !snapshot.reaches_cluster()) else {
            (connected_at, search) = (now, None);
            connections.note_refusal(None);
            connections.note_unfollowed(None);
            continue;
        };
        let absence = now.since(connected_at);
        if absence < GONE_AFTER {
            continue;
        }
        let searching = search.get_or_insert_with(|| Search::new(&connections));
        let (reports, silent) = searching.ask(&connections, now + LOOK_INTERVAL).await;
        let chosen = choose(ours, &snapshot.succession.former, reports);
        connections.note_refusal(chosen.as_ref().err());
        let Ok(Some(found)) = chosen else { continue };
        let is_named = connections.config.installation.is_some();
        let replacement = Replacement { old: ours, new: found.cluster, is_restored: found.is_restored, is_named };
        let may_follow = is_named && found.is_restored;
        connections.note_unfollowed((!may_follow).then_some(replacement));
        if may_follow && (silent == 0 || absence >= UNREACHABLE_AFTER) {
            connections.replace(replacement, found);
            (connected_at, search) = (seams.clock.now(), None);
        }
    }
}

/// Picks the successor from the seeds' reports, or says why the clusters there are not followed. Pure.
fn choose(
    ours: ClusterId,
    former: &[ClusterId],
    reports: Vec<(String, NodeReport)>,
) -> Result<Option<ServingCluster>, String> {
    let seen: BTreeSet<ClusterId> = reports.iter().map(|(_, report)| report.cluster).collect();
    let new: Vec<ClusterId> = seen.iter().copied().filter(|cluster| !former.contains(cluster)).collect();
    match (new.as_slice(), seen.first()) {
        _ if seen.contains(&ours) => Ok(None),
        ([], None) => Ok(None),
        ([], Some(left)) => Err(format!(
            "cluster {ours} is gone, and cluster {left}, which it replaced, is back. Restart the gateways to use that one"
        )),
        ([cluster], _) => Ok(reports.into_iter().filter(|(_, report)| report.cluster == *cluster).find_map(found)),
        ([one, other, ..], _) => Err(format!(
            "cluster {ours} is gone, and both {one} and {other} answer at the seeds. Stop the nodes of the wrong one"
        )),
    }
}

/// `None` until the node has a working replica, which tells how the cluster began: restored shards begin a new incarnation.
fn found((seed, report): (String, NodeReport)) -> Option<ServingCluster> {
    let follows = |replica: &ReplicaReport| {
        replica.leader.is_some_and(|leader| leader != report.node) && replica.voters.contains(&report.node)
    };
    let works = |replica: &&ReplicaReport| replica.shard != SYSTEM_SHARD && (replica.owns || follows(replica));
    let is_restored = report.replicas.iter().filter(works).map(|replica| replica.incarnation > 0).max()?;
    Some(ServingCluster { cluster: report.cluster, is_restored, seed, members: report.members })
}

impl Search {
    fn new(connections: &Connections) -> Self {
        let seeds = Seeds::start(&connections.config.seeds, REFRESH_MAX, &connections.seams);
        Self { seeds, scouts: BTreeMap::new() }
    }

    /// Returns the reports of the seeds by address, and the number of seeds that gave none.
    async fn ask(&mut self, connections: &Connections, deadline: BootInstant) -> (Vec<(String, NodeReport)>, usize) {
        let Connections { seams, config, .. } = connections;
        seams.spawner.timeout(LOOK_INTERVAL / 2, self.seeds.asked()).await;
        let mut before = std::mem::take(&mut self.scouts);
        for address in self.seeds.current().addresses().into_iter().take(config.nodes_max) {
            let connect = || {
                let identity = connections.identity(None);
                Client::new(seams.clone(), config.client.clone(), address.clone(), Class::Bulk, identity, None)
            };
            let scout = before.remove(&address).unwrap_or_else(connect);
            self.scouts.insert(address, scout);
        }
        let asked = self.scouts.values().map(|scout| async move {
            let version = scout.peer().map(|peer| peer.versions.supported());
            let call = |request| scout.call(request, deadline);
            let report = status::ask(Role::Gateway, version, Parts::WHOLE_REPORT, call).await.ok()?.report?;
            // The greeting has checked the installation, but it also admits a peer that names no cluster.
            (scout.peer()?.cluster == Some(report.cluster)).then(|| (scout.address().to_owned(), report))
        });
        let reports: Vec<_> = join_all(asked).await.into_iter().flatten().collect();
        let silent = self.scouts.len() - reports.len();
        (reports, silent)
    }
}

impl Connections {
    /// The cluster that the gateway does not follow, or else the latest change of its cluster, if there was one.
    pub(crate) fn replacement(&self) -> Option<Replacement> {
        self.unfollowed.lock().or(self.snapshot.load().succession.last)
    }

    fn note_unfollowed(&self, replacement: Option<Replacement>) {
        let before = std::mem::replace(&mut *self.unfollowed.lock(), replacement);
        if let Some(replacement) = replacement.filter(|_| before != replacement) {
            tracing::error!("{replacement}");
        }
    }

    /// Keeps the reason why the clusters at the seeds are not followed, and logs it when it is new.
    fn note_refusal(&self, refusal: Option<&String>) {
        let before = std::mem::replace(&mut *self.refusal.lock(), refusal.cloned());
        if let Some(refusal) = refusal.filter(|refusal| before.as_ref() != Some(refusal)) {
            tracing::error!("{refusal}");
        }
    }

    /// Forgets all that is known of the old cluster, because its terms, its owners and even its number of shards mean nothing any more.
    fn replace(&self, replacement: Replacement, found: ServingCluster) {
        let Replacement { old, new, .. } = replacement;
        let ServingCluster { seed, members, .. } = found;
        self.change(|snapshot| {
            if snapshot.reaches_cluster() {
                return Change::Nothing;
            }
            let Succession { count, former, .. } = &*snapshot.succession;
            let former = former.iter().skip((former.len() + 1).saturating_sub(FORMER_MAX)).copied().chain([old]);
            let succession =
                Arc::new(Succession { count: count + 1, former: former.collect(), last: Some(replacement) });
            *snapshot = Snapshot { cluster: Some(new), succession, ..Snapshot::default() };
            Members::hear(&mut snapshot.members, &seed, members, |_| true);
            self.polls.retain(|_| false);
            tracing::error!("{replacement}");
            Change::Other
        });
    }
}

impl fmt::Display for Replacement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { old, new, is_restored, is_named } = self;
        let consequence = match (is_restored, is_named) {
            (true, true) => "It was restored from an archive, and lacks the writes that were not archived",
            (true, false) => {
                "It was restored from an archive. This gateway has no cluster_id, so it follows no other cluster, and serves no \
                 requests. Restart the gateways"
            }
            (false, false) => {
                "It began EMPTY, without any entity of the former one, so this gateway serves no requests. Start the nodes on the \
                 former disks. Or restart the gateways, after a restore or to go on without the data"
            }
            (false, true) => {
                "It began EMPTY, without any entity of the former one, so this gateway serves no requests. Start the nodes on the \
                 former disks, or restore an archive. To go on without the data, restart the gateways"
            }
        };
        write!(f, "cluster {new} has replaced cluster {old}, whose nodes are gone. {consequence}")
    }
}
