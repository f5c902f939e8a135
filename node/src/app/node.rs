//! What a node has in every stage, and how it presents itself to others before it has any replica.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use berth_shared::auth::Guard;
use berth_shared::ids::ClusterId;
use berth_shared::net::tls::Certificates;
use berth_shared::protocol::peer;
use berth_shared::seam::Seams;
use berth_shared::telemetry::Tracing;
use berth_shared::views::report::{Load, NodeState};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::archive::LaterErasures;
use crate::backup::beginning::Stance;
use crate::cluster::bootstrap::StartWait;
use crate::cluster::identity::Identity;
use crate::cluster::membership::{self, Gossip, GossipState, Here, IfCopy};
use crate::config::{Config, SOFTWARE};
use crate::disk::Disk;
use crate::entity::Registry;
use crate::health::disk_space;
use crate::lifecycle::drain;
use crate::lifecycle::stage::Stage;
use crate::metrics::Metrics;
use crate::shard::kinds::Program;
use crate::shard::messaging::calls::Endpoints;
use crate::transport::peers::Peers;

/// Dependencies of a node in every stage.
pub(crate) struct Node {
    pub(crate) config: Config,
    /// The program's own kinds.
    pub(crate) registry: Arc<Registry>,
    pub(crate) program: Arc<Program>,
    pub(crate) endpoints: Arc<Endpoints>,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) membership: Arc<dyn membership::Engine>,
    /// Their network reaches only other pods, because it may wrap every connection in mTLS.
    pub(crate) seams: Seams,
    /// For servers outside the cluster, such as the archive's.
    pub(crate) outside_seams: Seams,
    pub(crate) tracing: Tracing,
    /// Guards the admin port.
    pub(crate) guard: Arc<Guard>,
    pub(crate) certificates: Certificates,
    /// URL at which operators reach the admin port.
    pub(crate) admin_url: String,
    pub(crate) identity: Identity,
    pub(crate) start_wait: StartWait,
    pub(crate) if_copy: IfCopy,
    pub(crate) metrics: Metrics,
    /// Set while journal and store are being opened.
    pub(crate) is_opening: Arc<AtomicBool>,
    /// Set by a restore.
    pub(crate) later_erasures: Arc<parking_lot::Mutex<LaterErasures>>,
    /// Dropped when the node has ended, for whatever reason.
    pub(crate) stage: watch::Sender<Stage>,
    pub(crate) drain: drain::Order,
    pub(crate) shutdown: CancellationToken,
    /// Cancelled after `shutdown`, once the other nodes know. Requests are answered until then.
    pub(crate) closing: CancellationToken,
}

impl Drop for Node {
    /// Releases the node's parts, which those who watch the stage would otherwise keep.
    fn drop(&mut self) {
        self.stage.send_replace(Stage::Alone);
    }
}

impl Node {
    pub(crate) fn while_running(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.seams.spawner.spawn(self.shutdown.clone().run_until_cancelled_owned(work));
    }

    pub(crate) fn archive_facts(&self, identity: &Identity) -> membership::ArchiveGossip {
        let beginning = Stance::at_start(identity, &self.config.archive);
        membership::ArchiveGossip { beginning, ..Default::default() }
    }

    pub(crate) fn disk_is_low(&self) -> bool {
        self.disk.space().is_ok_and(|space| disk_space::is_low_on(space, self.config.store.reserve.0, false))
    }

    /// Joins gossip. First contacts are the seeds, and the other founders while this one is at its first address. A node that has
    /// moved may be a copy that started while its cluster was down, and must not find that cluster when it returns.
    pub(crate) fn gossip(
        &self,
        identity: &Identity,
        cluster: ClusterId,
        peers: &Peers,
        state: NodeState,
    ) -> Arc<dyn Gossip> {
        let founders = identity.record().map_or_default(|record| record.members.as_slice());
        let mut seeds = self.config.bootstrap().seeds;
        if founders.iter().any(|founder| founder.node == identity.node && founder.address == identity.address) {
            seeds.extend(founders.iter().map(|founder| founder.address.clone()));
        }
        seeds.sort();
        seeds.dedup();
        let (node, address) = (identity.node, identity.address.clone());
        let here = Here {
            node,
            cluster,
            address: address.clone(),
            seeds,
            peers: peers.clone(),
            if_copy: identity.has_moved().then(|| self.if_copy.clone()),
            seams: self.seams.clone(),
        };
        let facts = GossipState {
            address,
            zone: self.config.zone.clone(),
            machine: self.config.machine.clone(),
            pod: self.config.pod.clone(),
            region: self.config.region.clone(),
            preferred_regions: self.config.cluster.preferred_regions.clone(),
            state,
            plan: 0,
            unsettled: 0,
            weight: self.config.weight(),
            replicas: self.config.cluster.replicas,
            version: SOFTWARE.to_owned(),
            load: Load::default(),
            disk_is_low: self.disk_is_low(),
            disk_takes_removals: false,
            full: None,
            agenda_is_full: false,
            feeders: String::new(),
            calls: String::new(),
            is_stopping: false,
            gives_up_votes: false,
            // Until the replicas are open and tell otherwise.
            is_building: !self.program.own().definitions.is_empty(),
            is_overloaded: false,
            rewrite_ticket: 0,
            cannot_run_kinds: false,
            disk_health: membership::DiskHealth::Fine,
            deployment: None,
            splits: membership::SplitGossip::default(),
            led: Vec::new(),
            system: None,
            archive: self.archive_facts(identity),
        };
        self.membership.join(here, facts)
    }

    /// This node's identity in the greeting of the peer protocol.
    pub(crate) fn speaker(&self, cluster: ClusterId) -> peer::Identity {
        peer::Identity {
            role: peer::Role::Node,
            node: Some(self.identity.node),
            cluster: Some(cluster),
            software: SOFTWARE.to_owned(),
            credential: self.config.peer.credential(),
            versions: self.config.peer.versions,
        }
    }
}
