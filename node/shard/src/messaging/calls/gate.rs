//! Keeps all shards of a node from acting on the outside world, while another cluster may have replaced theirs. The node sets it,
//! and no shard stores it.

use tokio::sync::watch;

#[derive(Clone, Debug, Default)]
pub struct CallGate(watch::Sender<Passage>);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Passage {
    #[default]
    Open,
    /// The node has just started, and waits for the archive's answer.
    Undecided,
    /// The cluster was replaced.
    Held,
}

impl CallGate {
    pub fn get(&self) -> Passage {
        *self.0.borrow()
    }

    pub fn set(&self, passage: Passage) {
        self.0.send_if_modified(|known| std::mem::replace(known, passage) != passage);
    }

    pub(super) async fn opened(&self) {
        // Fails only without a sender.
        let _ = self.0.subscribe().wait_for(|passage| *passage == Passage::Open).await;
    }
}
