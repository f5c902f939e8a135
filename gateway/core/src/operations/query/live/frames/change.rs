//! A content that watches share, and the step from one content to the next. A patch is computed once for all who take that step.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::OwnedSemaphorePermit;

use super::{Content, Snapshot, patch};

/// Limit on the patches that a state remembers. Together they are also smaller than the state.
const PATCHES_MAX: usize = 8;

/// A content, and its part of the gateway's room for large states.
#[derive(Debug)]
pub(super) struct Kept {
    pub(super) content: Content,
    /// The patches that lead to it, each with the content that it begins at.
    patches: Mutex<Vec<(Weak<Self>, Option<Bytes>)>>,
    _room: Option<OwnedSemaphorePermit>,
}

/// The next content of a watch.
#[derive(Debug)]
pub(crate) struct Change {
    /// The content of the watch's previous change.
    pub(super) before: Option<Arc<Kept>>,
    pub(super) after: Arc<Kept>,
}

impl Kept {
    pub(super) fn new(content: Content, room: Option<OwnedSemaphorePermit>) -> Arc<Self> {
        Arc::new(Self { content, patches: Mutex::default(), _room: room })
    }

    /// `None` for a query.
    pub(super) fn snapshot(&self) -> Option<&Snapshot> {
        if let Content::Entity(_, snapshot) = &self.content { Some(snapshot) } else { None }
    }

    fn state(&self) -> Option<&Bytes> {
        if let Snapshot::State(_, state) = self.snapshot()? { Some(state) } else { None }
    }
}

impl Change {
    pub(crate) fn content(&self) -> &Content {
        &self.after.content
    }

    /// The JSON Patch from the previous state to this one. `None` unless both are states, and the patch is shorter.
    pub(crate) fn patch(&self) -> Option<Bytes> {
        let before = self.before.as_ref()?;
        let old = before.state()?;
        let new = self.after.state()?;

        // The others wait for the first, because that takes no longer than their own comparison would.
        let mut patches = self.after.patches.lock();
        if let Some((_, patch)) = patches.iter().find(|(base, _)| base.as_ptr() == Arc::as_ptr(before)) {
            return patch.clone();
        }
        let patch = patch::between(old, new);
        let bytes: usize = patches.iter().map(|(_, patch)| patch).chain([&patch]).flatten().map(Bytes::len).sum();
        if patches.len() < PATCHES_MAX && bytes < new.len() {
            patches.push((Arc::downgrade(before), patch.clone()));
        }
        patch
    }
}

#[cfg(test)]
mod tests {
    use berth_shared::key::EntityKey;
    use berth_shared::protocol::tags::Tag;

    use super::*;

    #[test]
    fn watchers_with_one_base_share_a_patch() {
        let [first, second, third] = [1, 2, 3].map(|version| {
            let state = format!(r#"[{version},"{}"]"#, "x".repeat(200));
            let snapshot = Snapshot::State(Tag::bare(version), state.into());
            Kept::new(Content::Entity(EntityKey::new("board", "a").unwrap(), snapshot), None)
        });
        let patch = |before: &Arc<Kept>| Change { before: Some(before.clone()), after: third.clone() }.patch().unwrap();
        let patches = [&first, &second, &first, &second].map(patch);
        let places = patches.each_ref().map(|patch| patch.as_ptr());
        assert!(places[0] != places[1] && places[..2] == places[2..]);
    }
}
