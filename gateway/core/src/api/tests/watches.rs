//! Watches at nodes that are not ready for them.

use std::sync::atomic::AtomicBool;

use berth_shared::auth::Principal;
use berth_shared::protocol::access::{Content, Followed, Readers};
use futures_util::StreamExt;

use super::*;
use crate::operations::watch::Snapshot;

fn target() -> EntityKey {
    EntityKey::new("cart", "a").unwrap()
}

fn user(name: &str) -> Principal {
    Principal { name: name.into(), ..Principal::nobody() }
}

/// A node at which only Ann may read the entity.
fn followed(question: &Question<'_>) -> Result<Bytes, CallError> {
    match question {
        Question::Follow { .. } => {
            let readers = Readers { principals: vec!["key:ann".to_owned()], ..Readers::default() };
            reply(&Reply::Followed(Followed { version: 1, content: Content::State(b"{}"), readers }))
        }
        Question::Events { .. } => reply(&Reply::Events { events: Vec::new(), next: None, seen: SEEN }),
        question => panic!("{question:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn a_passing_refusal_makes_a_watch_stale() {
    for code in [Code::NeedsUpdate, Code::UnknownKind] {
        let is_early = Arc::new(AtomicBool::new(true));
        let refuses = is_early.clone();
        let api = api(move |question, _| match refuses.load(Ordering::Relaxed) {
            true => reply(&Reply::Refused(refused(code))),
            false => followed(question),
        });
        let awaits_kinds = &api.operations.known_kinds.awaits_kinds;
        awaits_kinds.store(code == Code::UnknownKind, Ordering::Relaxed);
        let mut watch = api.operations.watches.watch(vec![target()], &user("key:ann")).unwrap();
        assert_eq!(watch.next().await.unwrap().1, Snapshot::Stale);
        is_early.store(false, Ordering::Relaxed);
        awaits_kinds.store(false, Ordering::Relaxed);
        assert!(matches!(watch.next().await.unwrap().1, Snapshot::State(..)));
    }
}
