//! Says which keys a shard holds, and whether its owner has proposed a split. Every request asks, so nothing here takes the
//! machine's lock.

use tokio::sync::watch;

use berth_shared::ids::Term;
use berth_shared::key::EntityKey;
use berth_shared::part::Part;

use crate::Shard;

#[derive(Debug)]
pub(crate) struct Holding {
    /// Invariant: changes under the machine's lock, and no later than the store does. A read that finds its key in it
    /// afterwards has therefore seen nothing from after the key left.
    part: watch::Sender<Part>,
    /// The term in which this node has proposed to split the current part (rule S3).
    ///
    /// Invariant: cleared only after `part` has changed. The end of the term need not clear it, because this node's next term
    /// begins with the entry applied or truncated (rule W3).
    proposed_in: watch::Sender<Option<Term>>,
}

impl Holding {
    pub(crate) fn new(part: Part) -> Self {
        Self { part: watch::Sender::new(part), proposed_in: watch::Sender::new(None) }
    }

    /// Publishes the part that a split or a snapshot gives the shard.
    pub(crate) fn set_part(&self, part: Part) {
        self.part.send_if_modified(|known| std::mem::replace(known, part) != part);
    }

    pub(crate) fn set_proposed(&self, term: Option<Term>) {
        self.proposed_in.send_if_modified(|known| std::mem::replace(known, term) != term);
    }

    pub(crate) fn watch_proposed(&self) -> watch::Receiver<Option<Term>> {
        self.proposed_in.subscribe()
    }
}

impl Shard {
    /// The keys that the shard holds, as far as this replica has applied its log. A blank replica has the part with which its
    /// shard began. The system shard has the only part of a cluster with one shard.
    pub fn part(&self) -> Part {
        *self.state.holding.part.borrow()
    }

    /// Reports each new part, whether a split or a snapshot has brought it.
    pub fn watch_part(&self) -> watch::Receiver<Part> {
        self.state.holding.part.subscribe()
    }

    pub fn holds(&self, key: &EntityKey) -> bool {
        self.part().holds(key)
    }

    /// True if a split has given the key to another shard. For a key that was routed here, this is the opposite of
    /// [`Self::holds`], but it hashes nothing before the first split.
    pub fn has_lost(&self, key: &EntityKey) -> bool {
        let part = self.part();
        !part.is_founding() && !part.holds(key)
    }

    /// The term in which this node has proposed a split that it has not applied yet.
    pub fn split_proposed_in(&self) -> Option<Term> {
        *self.state.holding.proposed_in.borrow()
    }
}
