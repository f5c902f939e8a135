//! Watches at nodes that are not ready for them.

use std::sync::atomic::AtomicBool;

use berth_shared::auth::Principal;
use berth_shared::protocol::access::{Content, Followed, Readers};
use berth_shared::protocol::views::{FamilyNews, ViewId};
use futures_util::StreamExt;

use super::*;
use crate::operations::query::Snapshot;

fn target() -> EntityKey {
    EntityKey::new("cart", "a").unwrap()
}

fn user(name: &str) -> Principal {
    Principal { name: name.into(), ..Principal::nobody() }
}

/// A node at which only Ann may read the entity.
fn followed(question: &Question<'_>) -> Result<Bytes, CallError> {
    match question {
        Question::Watched { .. } => {
            let readers = Readers { principals: vec!["key:ann".to_owned()], ..Readers::default() };
            reply(&Reply::Followed(Followed { version: 1, content: Content::State(b"{}"), readers }))
        }
        question => panic!("{question:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn a_passing_refusal_makes_a_watch_stale() {
    for code in [Code::NeedsUpdate, Code::UnknownKind] {
        let is_early = Arc::new(AtomicBool::new(true));
        let refuses = is_early.clone();
        let api = api(move |question, _| match question {
            Question::Family { shard, .. } => {
                let view = Some(ViewId { shard: *shard, position: SEEN });
                reply(&Reply::Family(FamilyNews { view, ..FamilyNews::default() }))
            }
            _ if refuses.load(Ordering::Relaxed) => reply(&Reply::Refused(refused(code))),
            _ => followed(question),
        });
        // The script cannot wait for a change.
        *api.operations.forward.nodes().takes.lock() = Duration::from_millis(100);
        let awaits_kinds = &api.operations.known_kinds.awaits_kinds;
        awaits_kinds.store(code == Code::UnknownKind, Ordering::Relaxed);
        let mut watch = api.operations.watches.watch(vec![target()], &user("key:ann"), &[]).unwrap();
        assert_eq!(watch.next().await.unwrap().snapshot, Snapshot::Stale);
        is_early.store(false, Ordering::Relaxed);
        awaits_kinds.store(false, Ordering::Relaxed);
        assert!(matches!(watch.next().await.unwrap().snapshot, Snapshot::State(..)));
    }
}
