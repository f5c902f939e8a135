//! Names the history of the versions that clients get, and checks the [tags](berth_shared::protocol::tags) of their reads. Nodes
//! check those of commands.

use std::time::Duration;

use berth_shared::ids::{ShardId, Version};
use berth_shared::key::EntityKey;
use berth_shared::problem::Code;
use berth_shared::protocol::message::{ReadPosition, Response};
use berth_shared::protocol::tags::{Digest, History, Survival, Tag, Tags};

use super::problem::Problem;
use crate::forward::Forward;
use crate::nodes::Nodes;

/// Limit on the tags of one list that are checked. They all have the same number, and each may take a request to a node.
const CHECKS_MAX: usize = 4;
/// The least time for the check of a position, after the read of its page.
pub(super) const CHECK_TIME_MIN: Duration = Duration::from_secs(1);

/// The history in which a reader of events counts its position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Counted {
    /// As the client has named it, if at all.
    In(Option<History>),
    /// The client only browses, and continues no earlier read.
    InPresent,
}

/// The states that a reader has already, and does not want again.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Known {
    /// `If-None-Match: *`
    Any,
    /// The tags of `If-None-Match`, or the `known_versions` of gRPC, that have a digest. The others identify no state, because a
    /// state can change within a version.
    States(Vec<(Tag, Digest)>),
}

impl Known {
    /// The versions that the reader has with this `state`. This is the one rule by which a read omits its state.
    pub(super) fn versions_with(self, state: &[u8]) -> Tags {
        match self {
            Self::Any => Tags::Any,
            Self::States(states) => {
                let present = Digest::of(state);
                Tags::Listed(states.into_iter().filter(|(_, digest)| *digest == present).map(|(tag, _)| tag).collect())
            }
        }
    }
}

/// The history that is shown beside a version which was read at `seen`. There is none before the shard's first break.
pub(super) fn history_at(nodes: &impl Nodes, seen: ReadPosition) -> Option<History> {
    (seen.incarnation > 0).then(|| Some(History::of(nodes.cluster()?, seen.incarnation)))?
}

/// Likewise for an entity in a page, which was read from several shards.
pub(super) fn history_of_row(
    nodes: &impl Nodes,
    kind: &str,
    id: &str,
    seen: &[(ShardId, ReadPosition)],
) -> Option<History> {
    let (_, first) = seen.first()?;
    if seen.iter().all(|(_, other)| other.incarnation == first.incarnation) {
        return history_at(nodes, *first);
    }
    // After a split, the page may be from an ancestor, which had the same history.
    let part = nodes.table().part_of(&EntityKey::new(kind, id).ok()?)?;
    let (_, own) = part.lineage().find_map(|part| seen.iter().find(|(shard, _)| *shard == part.shard()))?;
    history_at(nodes, *own)
}

/// Judges the tags that have the number of `version`, which was read at `seen`. `None` if there is no such tag.
pub(super) async fn find<N: Nodes>(
    forward: &Forward<N>,
    key: &EntityKey,
    tags: &Tags,
    (version, seen): (Version, ReadPosition),
    time: Duration,
) -> Result<Option<Survival>, Problem> {
    let Tags::Listed(tags) = tags else { return Ok(Some(Survival::Kept)) };
    let mut found = None;
    for tag in tags.iter().filter(|tag| tag.version == version).take(CHECKS_MAX) {
        found = Some(judge(forward, key, *tag, seen, time).await?);
        if found == Some(Survival::Kept) {
            break;
        }
    }
    Ok(found)
}

/// Fails unless the events that were read at `seen` continue those up to `tag`.
pub(super) async fn check_position<N: Nodes>(
    forward: &Forward<N>,
    key: &EntityKey,
    tag: Tag,
    seen: ReadPosition,
    time: Duration,
) -> Result<(), Problem> {
    let survival = judge(forward, key, tag, seen, time).await?;
    let Some(why) = survival.explanation() else { return Ok(()) };
    let remedy = match survival {
        Survival::Ambiguous => {
            ", and send each page's Berth-History back as the parameter history, or each event's whole id"
        }
        Survival::Kept | Survival::Lost => "",
    };
    Err(Problem::new(Code::HistoryChanged, format!("{why}; read the events again from the start{remedy}")))
}

async fn judge<N: Nodes>(
    forward: &Forward<N>,
    key: &EntityKey,
    tag: Tag,
    seen: ReadPosition,
    time: Duration,
) -> Result<Survival, Problem> {
    let nodes = forward.nodes();
    let is_present = |named| nodes.cluster().is_some_and(|cluster| named == History::of(cluster, seen.incarnation));
    if tag.version == 0 || tag.history.is_some_and(is_present) {
        return Ok(Survival::Kept);
    }
    if seen.incarnation == 0 {
        return Ok(if tag.history.is_none() { Survival::Kept } else { Survival::Lost });
    }
    // Boxed, or the future of every read would have room for a second one.
    let reply = Box::pin(forward.survival(key, tag, seen.incarnation, time)).await.map_err(Problem::given_up)?;
    match reply.response() {
        Response::Survival { survival, seen: judged } if judged.incarnation == seen.incarnation => Ok(survival),
        _ => Err(Problem::given_up(Code::Unavailable)),
    }
}
