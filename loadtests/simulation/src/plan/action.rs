//! The faults and changes that a plan schedules. Plain values.

use std::time::Duration;

use berth_shared::ids::ShardId;

use super::damage::Incident;
use super::{Filter, Script, Strike, Trigger};
use crate::situation::Situation;

/// Stands in actions for the node that owned the first shard at the last [`Action::AssignRoles`].
pub const OWNER: &str = "owner";
/// Stand for its other voters.
pub const FOLLOWERS: [&str; 2] = ["follower-1", "follower-2"];

#[derive(Clone, Debug, PartialEq)]
pub struct Scheduled {
    /// Since the clients began, or since the start.
    pub at: Duration,
    pub action: Action,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Ends a host's process, unless it has ended.
    Stop {
        host: String,
        how: Stop,
    },
    /// The power of a node goes during one of its next writes.
    PowerGoesAfter {
        host: String,
        writes: u64,
    },
    /// Starts a host's process, unless it runs.
    Start {
        host: String,
    },
    Cut(Cut),
    Mend(Cut),
    /// The connections that `from` opens to `to` fall silent until everything is mended. Those that `to` opens still work.
    Block {
        from: String,
        to: String,
    },
    /// All frames in one direction arrive this much later, until everything is mended.
    Delay {
        from: String,
        to: String,
        by: Duration,
    },
    /// A host accepts no further connections until everything is mended, as if it had no file descriptors left.
    StopAccepting {
        host: String,
    },
    /// The run fails unless the node owns a shard at this moment, or unless it owns none.
    ExpectOwner {
        host: String,
        owns: bool,
    },
    /// The run fails unless the node has begun to receive exactly this many snapshots so far.
    ExpectCopies {
        host: String,
        count: u64,
    },
    /// Reading or writing a chunk of a snapshot takes this long, until everything is mended.
    SlowCopies {
        host: String,
        chunk_time: Duration,
    },
    /// Blocking work takes up to twice this long.
    SlowDisk {
        host: String,
        pause_max: Duration,
    },
    /// Every write, or every sync, is answered with an error until the process starts again.
    DiskFails {
        host: String,
        how: DiskFault,
    },
    /// A node comes that was never there.
    Join {
        host: String,
    },
    /// A node gives everything away and ends for good.
    Leave {
        host: String,
    },
    /// Once a node has left it begins again, with its disk, and meets an ambush.
    Return {
        host: String,
        ambush: Ambush,
    },
    /// As soon as nobody needs what is on its disk alone, a node loses it. An empty one starts in its place after a while.
    Replace {
        host: String,
        down: Duration,
    },
    /// A node is cut off from gossip, and from nothing else, or is so no more.
    CutGossip {
        host: String,
    },
    MendGossip {
        host: String,
    },
    /// Share of the messages between hosts that is lost, with everything that is on its way on the same link.
    Lose {
        per_million: u32,
    },
    /// Share of the frames from other pods that arrive at a host twice.
    Repeat {
        host: String,
        percent: u64,
    },
    /// Lasts until everything is mended.
    Mishaps(Mishaps),
    /// The wall clock of a host is wrong by this much from now on.
    SetWallClock {
        host: String,
        offset_micros: i64,
    },
    Ambush(Ambush),
    Damage(Incident),
    /// Arms strikes on a node, each of which waits for the one before.
    Strike {
        host: String,
        strikes: Vec<Strike>,
    },
    /// The files of a node can grow by this much, until everything is mended.
    LimitDisk {
        host: String,
        room_bytes: u64,
    },
    /// All disks get one size, which leaves this much room on the fullest, until everything is mended.
    LimitDisks {
        room_bytes: u64,
    },
    /// Switches the feed and the indexes of a node on or off, with a restart if it runs. The healing switches them on everywhere.
    Declare {
        host: String,
        is_on: bool,
    },
    /// Changes the `round_trip` with which a node of a stretched cluster starts next.
    SetRoundTrip {
        host: String,
        round_trip: Duration,
    },
    /// Changes the `cluster.replicas` with which a node starts next. The run must end with the highest number.
    SetReplicas {
        host: String,
        replicas: u16,
    },
    /// Determines the nodes that [`OWNER`] and [`FOLLOWERS`] stand for. They stay the same if the shard has no owner.
    AssignRoles,
    /// The same by another shard than the first.
    AssignRolesOf(ShardId),
    /// The clients of the shared entities begin no request for this long.
    PauseClients {
        lasts: Duration,
    },
    /// Schedules actions, with times since the moment at which the situation is next seen.
    When {
        situation: Situation,
        then: Vec<Scheduled>,
    },
    /// An operator asks for this number of shards, until the cluster accepts. The run must then end with that many.
    Split {
        to: u16,
    },
    /// Schedules actions, with times since the moment at which the trigger fires.
    On {
        trigger: Trigger,
        then: Vec<Scheduled>,
    },
    /// Cuts the links from a node to the other nodes, as far as they work.
    Isolate {
        host: String,
        how: How,
        lasts: Duration,
    },
    Withhold(Filter),
    /// Keeps a copy of a node's disk, as a kill would leave it.
    CopyDisk {
        host: String,
    },
    /// Kills a node, and puts that copy in the place of its disk.
    RestoreDisk {
        host: String,
    },
    /// Starts a client. The run does not end before it.
    Script(Script),
}

/// The shares of all batches that meet a [`Mishap`](berth_shared::seam::simulation::Mishap).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Mishaps {
    pub dropped_percent: u64,
    pub unknown_percent: u64,
    /// The share of commands that an owner sheds, on their arrival and again in its queue.
    pub shed_percent: u64,
}

/// As soon as a shard is at this step of a move, the process of one that takes part ends a moment later, and comes back. Where it
/// is everybody, they come back one after the other, the target first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ambush {
    /// As reports call it, or [`Ambush::REPLAY`].
    pub step: &'static str,
    pub part: Part,
    pub how: Stop,
    pub after: Duration,
    pub down: Duration,
}

impl Ambush {
    /// A new replica replays the log of a time when its node was the only voter.
    pub const REPLAY: &'static str = "replay";
}

/// Nodes with a part in a move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// The owner, which moves the shard.
    Source,
    Target,
    /// Another voter.
    Third,
    /// All nodes.
    Everybody,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stop {
    /// The page cache survives, and peers are told that connections are closed.
    Kill,
    /// Unsynced writes may be lost, and peers are told nothing.
    PowerCut,
    /// The disk is lost, and an empty one takes its place.
    Wipe,
    /// Power is lost, and some bits of the database files are not what they were. The node must repair them.
    Rot,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskFault {
    Full,
    SyncFails,
}

/// A link that does not work as it should.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cut {
    pub from: String,
    pub to: String,
    pub how: How,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum How {
    /// Nothing arrives, and what was sent meanwhile is lost.
    Both,
    /// Only what goes from `from` to `to` is lost.
    OneWay,
    /// Nothing arrives until the link is mended; then everything does.
    Held,
}

impl Action {
    /// The hosts or roles that the action names.
    pub fn hosts_mut(&mut self) -> Vec<&mut String> {
        match self {
            Self::Stop { host, .. }
            | Self::PowerGoesAfter { host, .. }
            | Self::Start { host }
            | Self::StopAccepting { host }
            | Self::ExpectOwner { host, .. }
            | Self::ExpectCopies { host, .. }
            | Self::SlowCopies { host, .. }
            | Self::SlowDisk { host, .. }
            | Self::DiskFails { host, .. }
            | Self::Join { host }
            | Self::Leave { host }
            | Self::Return { host, .. }
            | Self::Replace { host, .. }
            | Self::CutGossip { host }
            | Self::MendGossip { host }
            | Self::Repeat { host, .. }
            | Self::SetWallClock { host, .. }
            | Self::Strike { host, .. }
            | Self::Declare { host, .. }
            | Self::SetRoundTrip { host, .. }
            | Self::SetReplicas { host, .. }
            | Self::Isolate { host, .. }
            | Self::Damage(Incident { host, .. })
            | Self::CopyDisk { host }
            | Self::RestoreDisk { host }
            | Self::LimitDisk { host, .. } => vec![host],
            Self::On { trigger, .. } => trigger.host.iter_mut().collect(),
            Self::Withhold(Filter { to, from, .. }) => std::iter::once(to).chain(from).collect(),
            Self::Cut(Cut { from, to, .. })
            | Self::Mend(Cut { from, to, .. })
            | Self::Block { from, to }
            | Self::Delay { from, to, .. } => {
                vec![from, to]
            }
            Self::Split { .. }
            | Self::LimitDisks { .. }
            | Self::Script(_)
            | Self::AssignRolesOf(_)
            | Self::Lose { .. }
            | Self::Mishaps(_)
            | Self::Ambush(_)
            | Self::AssignRoles
            | Self::PauseClients { .. }
            | Self::When { .. } => Vec::new(),
        }
    }

    /// As reports call what breaks or changes; nothing where something is mended, and where nothing may come of it.
    pub fn fault(&self) -> Option<&'static str> {
        Some(match self {
            Self::Stop { how: Stop::Kill, .. } => "processes killed",
            Self::Stop { how: Stop::PowerCut, .. } => "power cuts",
            Self::Stop { how: Stop::Wipe, .. } => "disks lost",
            Self::Stop { how: Stop::Rot, .. } => "disks with flipped bits",
            Self::PowerGoesAfter { .. } => "power cuts in the middle of a write",
            Self::DiskFails { how: DiskFault::Full, .. } => "disks full",
            Self::DiskFails { how: DiskFault::SyncFails, .. } => "syncs that fail",
            Self::SlowDisk { .. } => "slow disks",
            Self::SlowCopies { .. } => "slow copies",
            Self::Cut(Cut { how: How::Both, .. }) => "links cut",
            Self::Cut(Cut { how: How::OneWay, .. }) => "links cut one way",
            Self::Cut(Cut { how: How::Held, .. }) => "links held",
            Self::Block { .. } => "links blocked for one caller",
            Self::Delay { .. } => "slow links",
            Self::StopAccepting { .. } => "nodes that accept no connections",
            Self::CutGossip { .. } => "nodes cut off from gossip",
            Self::Lose { per_million: 1.. } => "spans of lost messages",
            Self::Repeat { percent: 1.., .. } => "spans of repeated frames",
            Self::SetWallClock { .. } => "wall clocks set",
            Self::Join { .. } => "joins",
            Self::Return { .. } => "returns",
            Self::Leave { .. } => "leaves",
            Self::LimitDisk { .. } => "small disks",
            Self::Split { .. } => "requests to split",
            Self::SetRoundTrip { .. } => "changes of round_trip",
            Self::SetReplicas { .. } => "changes of cluster.replicas",
            Self::RestoreDisk { .. } => "disks replaced by an older copy",
            Self::Isolate { .. } => "nodes isolated",
            Self::Withhold(Filter { is_lost: true, .. }) => "spans of lost frames of one kind",
            Self::Withhold(Filter { is_lost: false, .. }) => "spans of late frames of one kind",
            Self::Start { .. }
            | Self::On { .. }
            | Self::ExpectOwner { .. }
            | Self::ExpectCopies { .. }
            | Self::LimitDisks { .. }
            | Self::Damage(_)
            | Self::CopyDisk { .. }
            | Self::Script(_)
            | Self::AssignRolesOf(_)
            | Self::Strike { .. }
            | Self::Declare { .. }
            | Self::Mend(_)
            | Self::MendGossip { .. }
            | Self::Lose { .. }
            | Self::Mishaps(_)
            | Self::Repeat { .. }
            | Self::Replace { .. }
            | Self::AssignRoles
            | Self::PauseClients { .. }
            | Self::When { .. }
            | Self::Ambush(_) => return None,
        })
    }
}

impl From<Filter> for Action {
    fn from(filter: Filter) -> Self {
        Self::Withhold(filter)
    }
}
