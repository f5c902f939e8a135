//! Reads the index keys and relatives that recent writes have touched in the shards that this node owns, and waits for more. It never reads the
//! store.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;

use berth_node_entity::indexes::Indexes;
use berth_shared::key::EntityKey;
use berth_shared::part::PartId;
use berth_shared::protocol::changes::{Answer, KEY_BYTES_MAX, SAME_VALUES, Touched};
use berth_shared::protocol::message::ReadPosition;
use berth_shared::seam::Seams;

use crate::reads::reader::Reader;
use crate::state::derived::IndexKeys;
use crate::state::derived::recent::Change;

/// A request for the changes of one kind.
#[derive(Debug)]
pub struct Request {
    pub kind: Arc<str>,
    pub indexes: Option<Arc<Indexes>>,
    pub parts: Vec<Source>,
}

/// One part of a request.
#[derive(Debug)]
pub struct Source {
    /// `None` if this node has no replica of the shard.
    pub reader: Option<Reader>,
    pub part: PartId,
    pub after: Option<ReadPosition>,
}

impl Request {
    /// Reads the changes. While there is nothing to tell, waits for one, but no longer than `wait`. The caller fills in the
    /// answer's declarations and owners.
    pub async fn read(&self, wait: Duration, seams: &Seams) -> Answer {
        let (until, changed) = (seams.clock.now() + wait, Arc::new(Notify::new()));
        let watch = |reader: &Reader| {
            let (kind, definitions) = (self.kind.clone(), reader.shard.definitions());
            let concerns = move |key: &EntityKey| {
                key.kind() == &*kind
                    || definitions.relations.of(key.kind()).iter().any(|relation| relation.kind == *kind)
            };
            reader.shard.waiting().watch(Box::new(concerns), changed.clone())
        };
        // From here on no change is missed.
        let _watchers: Vec<_> = self.parts.iter().filter_map(|source| source.reader.as_ref()).map(watch).collect();
        loop {
            let (answer, left) = (self.pass(), until.since(seams.clock.now()));
            if left.is_zero() || answer.has_gap || !answer.indexes.is_empty() || answer.positions.contains(&None) {
                return answer;
            }
            seams.spawner.timeout(left, changed.notified()).await;
        }
    }

    fn pass(&self) -> Answer {
        let (mut answer, mut changes) = (Answer::default(), Vec::new());
        for source in &self.parts {
            let found = source.read(&self.kind);
            answer.positions.push(found.as_ref().map(|(position, _)| *position));
            match found {
                Some((_, Some(found))) => changes.extend(found),
                Some((_, None)) => answer.has_gap = true,
                None => {}
            }
        }
        match touched(self.indexes.as_deref(), &changes) {
            Some(indexes) => Answer { indexes, ..answer },
            None => Answer { has_gap: true, ..answer },
        }
    }
}

/// The keys that these changes of one kind have touched. `None` if there are too many.
pub(super) fn touched(indexes: Option<&Indexes>, changes: &[Change]) -> Option<Vec<Touched>> {
    let (mut touched, mut bytes) = (BTreeMap::<_, BTreeSet<_>>::new(), 0);
    for (on, is_same, key) in changes.iter().flat_map(|change| keys(indexes, change)) {
        bytes += key.len();
        if bytes > KEY_BYTES_MAX {
            return None;
        }
        touched.entry((on, is_same)).or_default().insert(key);
    }
    let touched = touched.into_iter().map(|((on, is_same), keys)| {
        let on = is_same.then(|| SAME_VALUES.to_owned()).into_iter().chain(on.iter().cloned()).collect();
        Touched { on, keys: Vec::from_iter(keys) }
    });
    Some(touched.collect())
}

/// The keys that a change has touched. Each comes with the fields that its index is sorted by, and whether its row keeps its values.
fn keys<'a>(indexes: Option<&'a Indexes>, change: &Change) -> Vec<(Cow<'a, [String]>, bool, Vec<u8>)> {
    if let Some((mark, key)) = &change.relative {
        return vec![(vec![(*mark).to_owned()].into(), false, key.as_str().into())];
    }
    let mut keys = Vec::new();
    for index in indexes.into_iter().flat_map(Indexes::iter) {
        let of = |all: &Option<IndexKeys>| all.iter().flat_map(|all| all.of_index(index.hash)).collect::<Vec<_>>();
        let (old, new) = (of(&change.old), of(&change.new));
        let on = &index.layout.stored().on[..];
        let is_same = old == new && change.same_carried.contains(&index.hash);
        keys.extend(old.iter().chain(&new).map(|key| (Cow::Borrowed(on), is_same, key.to_vec())));
    }
    keys
}

impl Source {
    /// Returns the shard's position, and the changes up to it unless some are missing. `None` if this node does not own the part.
    ///
    /// One check of the lease is enough. A former owner reports only committed changes, and the next one continues from its position.
    fn read(&self, kind: &str) -> Option<(ReadPosition, Option<Vec<Change>>)> {
        let reader = self.reader.as_ref().filter(|reader| reader.owned_in().is_some())?;
        let mut machine = reader.shard.machine();
        if machine.part().id() != self.part {
            return None;
        }
        let (incarnation, index) = (machine.head().incarnation, machine.head().applied.map_or(0, |entry| entry.index));
        let after = self.after.filter(|after| after.incarnation == incarnation).map(|after| after.index);
        Some((ReadPosition { incarnation, index }, machine.derived.recent.read(kind, after, index)))
    }
}
