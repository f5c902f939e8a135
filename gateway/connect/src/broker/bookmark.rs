//! Decides which of the positions in a broker belongs to this Berth cluster, and repairs one that the broker has lost.
//!
//! 1. A stored position names the cluster that has reached it. Releases before 0.2.0 name none, and any cluster may adopt theirs.
//! 2. The first cluster uses the flow's plain key. Every other cluster has a key of its own.
//! 3. Berth has a copy of each position, which counts if the broker's is missing or older.
//! 4. A restored cluster has a new id, and a copy that names the former one. It continues where that one is, under its own key.

use std::sync::Arc;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::OnceCell;

use super::{Ledger, decode, encode};
use crate::driver::{Context, Error};

const DEADLINE: Duration = Duration::from_secs(5);

/// A source's position in one partition.
pub(crate) trait Ordered: Clone + Serialize + DeserializeOwned {
    fn is_before(&self, other: &Self) -> bool;
}

/// The positions of one source.
pub(crate) struct Bookmarks<P> {
    context: Context,
    name: String,
    ledger: Ledger<Note<P>>,
    cluster: OnceCell<String>,
}

/// Where this cluster keeps its position in one partition.
#[derive(Clone)]
pub(crate) struct Bookmark<P> {
    all: Arc<Bookmarks<P>>,
    partition: String,
    cluster: String,
    has_own_key: bool,
}

/// The form of a position in a broker.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Owned<P> {
    #[serde(flatten)]
    pub(crate) position: P,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    cluster: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Note<P> {
    cluster: Option<String>,
    position: Option<P>,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum StartPosition<P> {
    /// The broker has this cluster's position, or nobody has had one.
    Stored(Option<P>),
    /// The position is Berth's copy.
    Lost(P),
    /// The position is that of the cluster from which this one was restored.
    Inherited(P),
    /// Only another cluster has a position.
    Foreign(P),
}

/// Where reading begins.
pub(crate) enum Start<P> {
    At(Option<P>),
    /// At the oldest record, but under this position's sender. A restored cluster may have commands of that sender.
    Rewound(P),
}

impl<P: Ordered> Bookmarks<P> {
    /// `name` is the source's.
    pub(crate) fn new(context: &Context, name: String) -> Arc<Self> {
        let ledger = Ledger::new(context, format!("from/{name}"));
        Arc::new(Self { context: context.clone(), name, ledger, cluster: OnceCell::new() })
    }

    /// `load` returns the broker's texts under the keys of the given clusters, where `None` is the plain key.
    pub(crate) async fn open<F: Future<Output = Result<Vec<Option<String>>, Error>>>(
        self: &Arc<Self>,
        partition: &str,
        load: impl FnOnce(Vec<Option<String>>) -> F,
    ) -> Result<(Bookmark<P>, StartPosition<P>), Error> {
        let cluster = self.cluster().await?;
        // The copy comes first, so that it cannot be ahead because another process has gone on meanwhile.
        let note = self.ledger.load(partition).await?;
        let former = note.as_ref().and_then(|note| note.cluster.clone());
        let owners: Vec<_> =
            [None].into_iter().chain([Some(cluster.clone()), former].into_iter().flatten().map(Some)).collect();
        let mut stored = Vec::new();
        for (owner, text) in owners.clone().into_iter().zip(load(owners).await?) {
            if let Some(text) = text {
                stored.push((owner, decode(text.as_bytes())?));
            }
        }
        let (has_own_key, found) = choose(&cluster, note, &stored);
        Ok((Bookmark { all: Arc::clone(self), partition: partition.to_owned(), cluster, has_own_key }, found))
    }

    async fn cluster(&self) -> Result<String, Error> {
        let cluster = self.cluster.get_or_try_init(|| self.context.client.cluster_id(DEADLINE)).await;
        cluster.cloned().map_err(|error| Error::Outage(format!("Berth cannot tell its cluster's id: {error}")))
    }
}

impl<P: Ordered> Bookmark<P> {
    /// The cluster that the key names, unless it is the plain key.
    pub(crate) fn owner(&self) -> Option<&str> {
        self.has_own_key.then_some(&self.cluster)
    }

    /// The text to store in the broker.
    pub(crate) fn text(&self, position: &P) -> String {
        encode(&Owned { position, cluster: Some(self.cluster.clone()) })
    }

    #[cfg(feature = "nats")]
    pub(crate) fn is_foreign(&self, stored: &Owned<P>) -> bool {
        stored.cluster.as_ref().is_some_and(|cluster| *cluster != self.cluster)
    }

    /// Updates Berth's copy. That follows the broker's position when it advances, and precedes it when it goes back.
    pub(crate) async fn copy(&self, position: Option<&P>) -> Result<(), Error> {
        let note = Note { cluster: Some(self.cluster.clone()), position: position.cloned() };
        self.all.ledger.save(&self.partition, note).await
    }

    /// Logs any other choice than the usual one.
    pub(crate) async fn start(&self, found: StartPosition<P>) -> Result<Start<P>, Error> {
        let Bookmarks { context, name, .. } = &*self.all;
        let flow = &context.flow;
        let (start, notice) = match found {
            StartPosition::Stored(position) => return Ok(Start::At(position)),
            StartPosition::Lost(position) => {
                (Start::At(Some(position)), "the broker has lost the position; Berth's copy takes its place")
            }
            StartPosition::Inherited(position) => {
                (Start::At(Some(position)), "Berth was restored; reading continues at the former cluster's position")
            }
            StartPosition::Foreign(position) => {
                if !context.is_preview {
                    self.copy(None).await?;
                }
                (
                    Start::Rewound(position),
                    "another Berth cluster has run this flow; this one begins at the oldest record, with its own position",
                )
            }
        };
        tracing::warn!(flow, partition = format!("{name}#{}", self.partition), "{notice}");
        Ok(start)
    }
}

impl<P> StartPosition<P> {
    /// The position, whoever has reached it.
    pub(crate) fn any(self) -> Option<P> {
        match self {
            Self::Stored(position) => position,
            Self::Lost(position) | Self::Inherited(position) | Self::Foreign(position) => Some(position),
        }
    }
}

/// Returns whether the cluster needs a key of its own, and its position. `stored` has the positions by the owners of their keys.
fn choose<P: Ordered>(
    cluster: &str,
    note: Option<Note<P>>,
    stored: &[(Option<String>, Owned<P>)],
) -> (bool, StartPosition<P>) {
    let under = |owner: Option<&str>| stored.iter().find(|(key, _)| key.as_deref() == owner).map(|(_, owned)| owned);
    let plain = under(None);
    let position_of = |cluster: &str| {
        let shared = plain.filter(|plain| plain.cluster.as_deref().is_none_or(|named| named == cluster));
        under(Some(cluster)).or(shared).map(|owned| owned.position.clone())
    };
    let foreign = plain.filter(|plain| plain.cluster.as_deref().is_some_and(|named| named != cluster));
    let has_own_key = foreign.is_some() || under(Some(cluster)).is_some();
    let (former, copy) = note.map_or((None, None), |note| (note.cluster, note.position));
    if let Some(former) = former.filter(|former| former != cluster)
        && let Some(position) = position_of(&former).or_else(|| copy.clone())
    {
        return (has_own_key, StartPosition::Inherited(position));
    }
    let found = match (position_of(cluster), copy, foreign) {
        (Some(position), Some(copy), _) if position.is_before(&copy) => StartPosition::Lost(copy),
        (None, Some(copy), _) => StartPosition::Lost(copy),
        (None, None, Some(foreign)) => StartPosition::Foreign(foreign.position.clone()),
        (position, ..) => StartPosition::Stored(position),
    };
    (has_own_key, found)
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Ordered for u8 {
        fn is_before(&self, other: &Self) -> bool {
            self < other
        }
    }

    /// The choice of the cluster `we`. A stored position is its key's owner, its cluster and its number; "" stands for none.
    fn choice(copy: Option<(&str, u8)>, stored: &[(&str, &str, u8)]) -> (bool, StartPosition<u8>) {
        let named = |name: &str| (!name.is_empty()).then(|| name.to_owned());
        let note = copy.map(|(cluster, position)| Note { cluster: named(cluster), position: Some(position) });
        let owned =
            |&(key, cluster, position): &(&str, &str, u8)| (named(key), Owned { position, cluster: named(cluster) });
        choose("we", note, &stored.iter().map(owned).collect::<Vec<_>>())
    }

    #[test]
    fn the_first_cluster_keeps_the_plain_key() {
        assert_eq!(choice(None, &[]), (false, StartPosition::Stored(None)));
        assert_eq!(choice(None, &[("", "", 5)]), (false, StartPosition::Stored(Some(5))));
        assert_eq!(choice(Some(("we", 4)), &[("", "we", 5)]), (false, StartPosition::Stored(Some(5))));
    }

    #[test]
    fn another_clusters_position_is_never_taken() {
        assert_eq!(choice(None, &[("", "they", 5)]), (true, StartPosition::Foreign(5)));
        assert_eq!(choice(Some(("we", 2)), &[("", "they", 5)]), (true, StartPosition::Lost(2)));
        assert_eq!(choice(None, &[("", "", 5), ("we", "we", 2)]), (true, StartPosition::Stored(Some(2))));
    }

    #[test]
    fn a_missing_or_older_position_is_repaired() {
        assert_eq!(choice(Some(("we", 4)), &[]), (false, StartPosition::Lost(4)));
        assert_eq!(choice(Some(("we", 4)), &[("", "we", 3)]), (false, StartPosition::Lost(4)));
    }

    #[test]
    fn a_restored_cluster_continues_after_its_predecessor() {
        assert_eq!(choice(Some(("old", 2)), &[("", "old", 5)]), (true, StartPosition::Inherited(5)));
        assert_eq!(
            choice(Some(("old", 2)), &[("", "older", 1), ("old", "old", 5)]),
            (true, StartPosition::Inherited(5))
        );
        assert_eq!(choice(Some(("old", 2)), &[]), (false, StartPosition::Inherited(2)));
    }
}
