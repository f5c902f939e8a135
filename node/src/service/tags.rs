//! Serves what depends on the [tags](berth_shared::protocol::tags) of clients: conditions of commands, and gateways' questions
//! whether a version has survived a restore or a recovery.

use std::sync::Arc;
use std::time::Duration;

use berth_shared::cluster_version::ClusterVersion;
use berth_shared::problem::Code;
use berth_shared::protocol::message::{Consistency, Push, Response};
use berth_shared::protocol::peer::{PushSender, Reply};
use berth_shared::protocol::tags::Tag;
use berth_shared::seam::BootInstant;

use super::answering::Answering;
use super::{Address, Service};
use crate::shard::executor::command::Command;
use crate::shard::reads::survival::{self, Resolved};
use crate::shard::table::Replica;

/// Interval at which a wait for the cluster version checks that its gateway is still connected.
const LOOK_INTERVAL: Duration = Duration::from_secs(5);

impl Service {
    /// Tells a gateway that it may ask about tags, and later that all programs can read those with a history or a digest.
    pub(super) fn announce_tags(&self, pushes: &PushSender, gateway: ClusterVersion) {
        // The digests come first, because a new cluster's gateway becomes ready when it hears of the histories.
        let mut untold = vec![
            (ClusterVersion::STATE_DIGESTS, Push::StateDigests),
            (ClusterVersion::HISTORIES, Push::Histories { are_named: true }),
        ];
        untold.retain(|(since, _)| *since <= gateway);

        let committed = self.versions.committed.clone();
        let mut known = committed.get();
        if known < ClusterVersion::HISTORIES {
            self.owners.keep_telling(pushes, &Push::Histories { are_named: false });
        }
        for (_, push) in untold.extract_if(.., |(since, _)| *since <= known) {
            self.owners.keep_telling(pushes, &push);
        }
        if untold.is_empty() {
            return;
        }

        let (owners, pushes, spawner) = (Arc::downgrade(&self.owners), pushes.clone(), self.seams.spawner);
        spawner.spawn(async move {
            while !untold.is_empty() {
                spawner.timeout(LOOK_INTERVAL, committed.exceeds(known)).await;
                known = committed.get();
                let Some(owners) = owners.upgrade().filter(|_| !pushes.is_closed()) else { return };
                for (_, push) in untold.extract_if(.., |(since, _)| *since <= known) {
                    owners.keep_telling(&pushes, &push);
                }
            }
        });
    }

    /// Converts the tags of a command that need a read of the store, and passes it on.
    pub(super) fn resolve_tags(
        &self,
        mut command: Command,
        hosted: Arc<Replica>,
        pass_on: impl FnOnce(Command) + Send + 'static,
    ) {
        let cluster = self.cluster;
        self.seams.spawner.spawn(async move {
            let (key, asked) = (command.key.clone(), command.precondition.clone());
            match survival::resolve(&hosted.shard, cluster, &key, &asked).await {
                Ok(Resolved { precondition, misfit }) => {
                    command.precondition = precondition;
                    if let Some((version, why)) = misfit.and_then(|(version, why)| Some((version, why.explanation()?)))
                    {
                        command.answer = command.answer.explaining_mismatch(version, why);
                    }
                    pass_on(command);
                }
                Err(error) => {
                    tracing::error!(%error, "cannot read the store");
                    command.answer.refuse(Code::Unavailable, "the node cannot read its store");
                }
            }
        });
    }

    pub(super) fn survival(
        &self,
        entity: Address<'_>,
        tag: Tag,
        consistency: Consistency,
        deadline: BootInstant,
        reply: Reply,
    ) {
        let Some((key, hosted)) = self.locate(entity) else { return self.refuse_unlocated(entity, reply) };
        let (answering, cluster) = (Answering::new(&hosted, &key, &self.owners), self.cluster);
        self.spawn_until(deadline, async move {
            match answering.reader.survival(cluster, &key, tag, consistency).await {
                Ok((survival, seen)) => answering.send(reply, &Response::Survival { survival, seen }),
                Err(error) => answering.current(reply, Err(error)),
            }
        });
    }
}
