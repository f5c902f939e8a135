//! The table of all findings. The manual's list of runbooks is generated from it, so each row has the same four parts.
//!
//! Codes are public: operators route alerts by them. A code is never renamed, and never gets another meaning.

use super::Severity;

macro_rules! codes {
    ($(#[doc = $meaning:literal] $variant:ident: $name:literal, $severity:ident, $runbook:literal;)*) => {
        /// The findings that this release can make.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Code {
            $(#[doc = $meaning] $variant,)*
        }

        impl Code {
            pub const ALL: &[Self] = &[$(Self::$variant),*];

            pub const fn as_str(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }

            pub const fn severity(self) -> Severity {
                match self {
                    $(Self::$variant => Severity::$severity,)*
                }
            }

            /// The path of the page that says what to do.
            pub const fn runbook(self) -> &'static str {
                match self {
                    $(Self::$variant => concat!("shared/manual/operate/", $runbook),)*
                }
            }
        }
    };
}

codes! {
    /// No node of a cluster answers.
    NoCluster: "no-cluster", Critical, "unreachable.md";
    /// A gateway serves nothing, because its configured nodes belong to different clusters.
    ClustersMixed: "clusters-mixed", Critical, "unreachable.md";
    /// Too few replicas of a shard answer to elect an owner.
    QuorumLost: "quorum-lost", Critical, "lost-quorum.md";
    /// A shard has no owner that answers.
    NoOwner: "no-owner", Critical, "unreachable.md";
    /// A restore has made no progress for five minutes.
    RestoreStalled: "restore-stalled", Critical, "restore.md#follow-a-restore";
    /// More than 1 % of a gateway's requests fail, or hang until their clients give up.
    RequestsFail: "requests-fail", Critical, "failed-requests.md";
    /// A command of a kind in Rust does not return, and its node cannot exit.
    CommandHangs: "command-hangs", Critical, "crashing-message.md#a-node-stays-stuck";
    /// A command has hung or crashed nodes in two families, so it is refused for its whole kind.
    KindPenalized: "kind-penalized", Critical, "crashing-message.md";
    /// A gateway accepts no more connections.
    ConnectionsWait: "connections-wait", Critical, "unreachable.md";
    /// A gateway has no keys to check the credentials of some clients with.
    KeysMissing: "keys-missing", Critical, "token-keys.md";
    /// A gateway refuses all tokens of an issuer for their audience or the issuer's name.
    TokensRefused: "tokens-refused", Critical, "token-keys.md#all-tokens-get-401";
    /// A certificate has expired.
    CertificateExpired: "certificate-expired", Critical, "certificates.md";
    /// Too few nodes of a shard run and have room on their disks, so its commands are refused.
    NoRoomForWrites: "no-room-for-writes", Critical, "full-disk.md";
    /// The limit of idempotency keys is reached, so commands are refused.
    IdempotencyKeysFull: "idempotency-keys-full", Critical, "sizing.md";
    /// The limit of messages is reached, so commands that send one are refused.
    AgendaFull: "agenda-full", Critical, "parked-messages.md";
    /// An endpoint has too many pending calls, so commands that call it are refused.
    EndpointFull: "endpoint-full", Critical, "endpoints.md";
    /// A restored cluster holds calls until an operator releases them.
    CallsHeld: "calls-held", Critical, "endpoints.md";
    /// An empty cluster has replaced the one that had the data.
    ClusterReplaced: "cluster-replaced", Critical, "all-nodes-lost.md";
    /// A stopping node has nobody to hand its replicas to.
    DrainBlocked: "drain-blocked", Critical, "stop-a-node.md#a-drain-does-not-end";
    /// Replicas of a shard have applied different writes at the same place in their logs.
    Contradiction: "contradiction", Critical, "old-disk-copy.md";
    /// A replica has acknowledged writes that its owner lacks.
    OwnerLacksWrites: "owner-lacks-writes", Critical, "old-disk-copy.md";
    /// The archive has writes and erasures that the cluster lacks.
    ClusterRolledBack: "cluster-rolled-back", Critical, "old-disk-copy.md#if-the-archive-has-writes-that-the-cluster-lacks";
    /// The storage refuses requests, or the archive belongs to another cluster, so nothing is backed up.
    ArchiveRefused: "archive-refused", Critical, "backup.md#the-lag-is-high";
    /// A node owns a shard as it was before a recovery.
    OutdatedOwner: "outdated-owner", Critical, "lost-quorum.md";
    /// Files of a running node were removed, and are not back yet.
    FilesMissing: "files-missing", Critical, "damaged-disk.md";
    /// A repair finds no sound majority.
    NoSoundCopy: "no-sound-copy", Critical, "damaged-disk.md";
    /// A repair does not fit on the disk, and no sound majority has the shards that it has left out.
    NoRoomForRepair: "no-room-for-repair", Critical, "damaged-disk.md";

    /// A node with replicas does not answer, or the other nodes do not hear it.
    NodeSilent: "node-silent", Warning, "unreachable.md";
    /// A node reaches no quorum for some of its replicas.
    NodeCutOff: "node-cut-off", Warning, "unreachable.md";
    /// A gateway or a node cannot connect to a node that runs, so its requests or messages take a detour.
    LinkBroken: "link-broken", Warning, "unreachable.md";
    /// A gateway and a node refuse each other, or a node has data of another `cluster.id`.
    PeerRefused: "peer-refused", Warning, "unreachable.md";
    /// Shards have fewer replicas than `cluster.replicas`.
    ReplicasMissing: "replicas-missing", Warning, "unreachable.md";
    /// A node has a higher `cluster.replicas` than the cluster has adopted.
    ReplicasNotRaised: "replicas-not-raised", Warning, "scaling.md#adding-replicas";
    /// Replicas on a node do not follow an owner.
    ReplicasBehind: "replicas-behind", Warning, "unreachable.md";
    /// A replica waits for entries that it has lost, or for the quorum of a shard that was split off it.
    ReplicaStuck: "replica-stuck", Warning, "lost-quorum.md";
    /// Replicas of a shard have stored different data.
    ReplicasDiffer: "replicas-differ", Warning, "compare-replicas.md";
    /// Stored data has not been checked for a week.
    CheckOverdue: "check-overdue", Warning, "compare-replicas.md";
    /// An operation on a disk does not return.
    DiskHangs: "disk-hangs", Warning, "damaged-disk.md";
    /// A node has put removed files back.
    FilesPutBack: "files-put-back", Warning, "damaged-disk.md";
    /// Damaged replicas are being rebuilt.
    Repairing: "repairing", Warning, "damaged-disk.md";
    /// A node has replaced damaged files within the last day.
    DiskRepaired: "disk-repaired", Warning, "damaged-disk.md";
    /// A disk has needed too many repairs.
    WornOut: "worn-out", Warning, "damaged-disk.md";
    /// A node lacked acknowledged data at its start.
    OlderCopy: "older-copy", Warning, "old-disk-copy.md";
    /// Replicas on an older copy of a disk do not vote until other nodes have confirmed what they lack.
    OlderCopyWaits: "older-copy-waits", Warning, "old-disk-copy.md";
    /// A node leaves its shards to others, because they cannot reach it or it serves much worse.
    NodeGivesWay: "node-gives-way", Warning, "unreachable.md#a-node-gives-way";
    /// A disk has less room than `store.reserve`.
    DiskFull: "disk-full", Warning, "full-disk.md";
    /// A disk will soon be full.
    DiskFilling: "disk-filling", Warning, "full-disk.md";
    /// Replicas do not fit on a node's disk.
    NoRoomForReplicas: "no-room-for-replicas", Warning, "full-disk.md";
    /// A node has no room for its share of the replicas if another node is lost.
    NoRoomForLoss: "no-room-for-loss", Warning, "full-disk.md#the-others-could-not-absorb-a-node";
    /// Erased data cannot leave a node's files.
    ErasureBlocked: "erasure-blocked", Warning, "erased-data.md";
    /// A node's files may have data that was erased more than 18 hours ago.
    ErasureLate: "erasure-late", Warning, "erased-data.md";
    /// The archive lacks more than a minute of writes.
    ArchiveBehind: "archive-behind", Warning, "backup.md#the-lag-is-high";
    /// A restore would not bring back this cluster, or it is not archived.
    ArchiveUnusable: "archive-unusable", Warning, "backup.md#the-lag-is-high";
    /// The storage does not delete old objects, so the archive grows.
    ArchiveNotPruned: "archive-not-pruned", Warning, "backup.md#permissions";
    /// A restored cluster has replaced the earlier one.
    ClusterRestored: "cluster-restored", Warning, "all-nodes-lost.md";
    /// A copy of another cluster runs no flows, consumer groups or calls until an operator releases it.
    CopyHeld: "copy-held", Warning, "restore.md#copy-a-cluster";
    /// A gateway refuses more than 5 % of its requests as overload.
    RequestsRefused: "requests-refused", Warning, "failed-requests.md";
    /// A node gets more requests than it can serve, so the nodes limit the cluster.
    NodeOverloaded: "node-overloaded", Warning, "overload.md";
    /// Requests wait for a gateway's processor, so the gateways limit the cluster.
    GatewayOverloaded: "gateway-overloaded", Warning, "overload.md";
    /// A command has hung or crashed a node, so it is refused for its entity or family.
    CommandPenalized: "command-penalized", Warning, "crashing-message.md";
    /// A node cannot run the deployed kinds.
    CannotRunKinds: "cannot-run-kinds", Warning, "deploy-kinds.md";
    /// The deployed kinds lack guards, so a command can leave a value in a module for other entities.
    KindsUnguarded: "kinds-unguarded", Warning, "deploy-kinds.md#the-kinds-are-not-guarded";
    /// A kind in Rust cannot read the events of some entities, so their states rest on snapshots that may lack values.
    SnapshotsAdopted: "snapshots-adopted", Warning, "refolded-states.md";
    /// Stored entities share a unique value, or cannot be read to claim theirs.
    ValuesUnclaimed: "values-unclaimed", Warning, "deploy-kinds.md#unique-values-are-not-claimed";
    /// A kind in Rust no longer reads a field that has stored values, so retention keeps their events.
    ValuesUnread: "values-unread", Warning, "refolded-states.md";
    /// An index cannot hold some entities, so the queries that they might match fail.
    RowsOmitted: "rows-omitted", Warning, "deploy-kinds.md#an-index-omits-entities";
    /// A background job has waited for a minute.
    JobStalled: "job-stalled", Warning, "monitoring.md#background-jobs";
    /// Receivers cannot handle some messages.
    MessagesParked: "messages-parked", Warning, "parked-messages.md";
    /// The command of a timer fails, or exceeds a limit.
    TimersFail: "timers-fail", Warning, "parked-messages.md#messages-are-dropped-or-timers-fail";
    /// A message has been on its way for more than a minute.
    MessagesLate: "messages-late", Warning, "parked-messages.md";
    /// A receiver is more than a minute behind, so the commands that feed it are refused.
    ReceiverBehind: "receiver-behind", Warning, "parked-messages.md#commands-that-send-messages-get-429";
    /// A timer has been due for more than a minute.
    TimersLate: "timers-late", Warning, "parked-messages.md#messages-wait-without-being-parked";
    /// A node runs no messages or timers.
    AgendaOff: "agenda-off", Warning, "crashing-message.md#nodes-still-crash-in-turn";
    /// Calls wait for an endpoint that fails or is not configured.
    CallsFail: "calls-fail", Warning, "endpoints.md";
    /// Within the last hour, the result of a call was dropped before its entity got it.
    ResultsDropped: "results-dropped", Warning, "endpoints.md#results-are-dropped";
    /// An admin port has no keys to check some credentials with.
    AdminKeysMissing: "admin-keys-missing", Warning, "token-keys.md";
    /// New keys cannot be loaded, so the previous ones apply.
    KeysOutdated: "keys-outdated", Warning, "token-keys.md";
    /// A certificate will soon expire.
    CertificateExpiring: "certificate-expiring", Warning, "certificates.md";
    /// A program has dropped audit lines within the last hour.
    AuditLinesLost: "audit-lines-lost", Warning, "monitoring.md#lost-telemetry";
    /// A node's clock differs from the others, or from the time of its shards.
    ClockWrong: "clock-wrong", Warning, "wrong-clock.md";
    /// A round trip is longer than `cluster.round_trip`.
    SlowLink: "slow-link", Warning, "stretched-cluster.md";
    /// More nodes than replicas have no zone, so shards may not survive the loss of one.
    ZonesMissing: "zones-missing", Warning, "sizing.md";
    /// One machine holds most replicas of a shard, although the nodes run on several.
    MajorityOnOneMachine: "majority-on-one-machine", Warning, "scaling.md#machines-and-zones";
    /// One zone holds most replicas of a shard, although the nodes run in several.
    MajorityInOneZone: "majority-in-one-zone", Warning, "scaling.md#machines-and-zones";
    /// Shards may not survive the loss of a region.
    RegionsUnsafe: "regions-unsafe", Warning, "stretched-cluster.md";

    /// Shards do not serve yet, because they are being restored from the archive.
    Restoring: "restoring", Info, "restore.md#follow-a-restore";
    /// Within the last day, the cluster has restored the backup in its own archive, and has taken that archive over.
    ArchiveTakenOver: "archive-taken-over", Info, "restore.md#a-new-cluster-claims-its-archive";
    /// An address without replicas does not answer.
    AddressSilent: "address-silent", Info, "unreachable.md";
    /// A node is about to stop.
    Stopping: "stopping", Info, "stop-a-node.md";
    /// A node has `cluster.hold_version`.
    VersionHeld: "version-held", Info, "upgrades.md";
    /// A node has another `cluster.shards` than the cluster was founded with, or a lower `cluster.replicas` than it has.
    SettingIgnored: "setting-ignored", Info, "configuration.md";
    /// A node's settings do not fit the deployed kinds.
    DeploymentMismatch: "deployment-mismatch", Info, "deploy-kinds.md";
    /// A node folds states anew after a release of a kind in Rust.
    StatesRefolding: "states-refolding", Info, "refolded-states.md";
    /// A node has corrected states that differed from their events.
    StatesHealed: "states-healed", Info, "refolded-states.md";
    /// A node removes no old events of a kind in Rust, because a newer release of it has run.
    RetentionPaused: "retention-paused", Info, "refolded-states.md";
    /// The unique values of stored entities are still being claimed.
    ClaimingValues: "claiming-values", Info, "deploy-kinds.md#unique-values-are-not-claimed";
    /// All nodes run on the same machine.
    SingleMachine: "single-machine", Info, "scaling.md#machines-and-zones";
    /// The cluster has more nodes than shards.
    TooFewShards: "too-few-shards", Info, "scaling.md";
    /// A family is too large or too busy.
    HeavyFamily: "heavy-family", Info, "uneven-load.md";
    /// The filters of idempotency keys do not fit into memory.
    KeyFiltersTooSmall: "key-filters-too-small", Info, "sizing.md";
    /// A store lacks the room to give its free pages back.
    FreePagesKept: "free-pages-kept", Info, "full-disk.md";
    /// Messages are on their way, or many are postponed.
    MessagesWaiting: "messages-waiting", Info, "parked-messages.md";
    /// Timers wait for their turns.
    TimersWaiting: "timers-waiting", Info, "parked-messages.md#messages-wait-without-being-parked";
    /// Calls wait for their turns or their responses.
    CallsWaiting: "calls-waiting", Info, "endpoints.md";
    /// A restored cluster will hold calls, but has none yet.
    CallsPaused: "calls-paused", Info, "endpoints.md";
    /// The archive is at most a minute behind.
    ArchiveLag: "archive-lag", Info, "backup.md";
}
