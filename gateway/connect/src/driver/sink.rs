//! The interface of a system that records go to. A sink that stores the position in the same transaction as the records gives
//! exactly one effect. Any other sink gets records at least once, and can recognise repetitions by their id or sequence number.

use std::time::Duration;

use tokio::time::Instant;

use super::{BoxFuture, Record, Reply, Unfit};

pub trait Sink: Send + Sync {
    /// True if [`Writer::write`] stores the position atomically with the records. That position then wins over the source's own.
    fn stores_positions(&self) -> bool;

    /// True if others query what the sink commits, so that it should get whole commands. It must store positions.
    fn is_database(&self) -> bool {
        false
    }

    /// For the spans of a message broker: the name of the system, and the topic or subject.
    fn destination(&self) -> Option<(&'static str, &str)> {
        None
    }

    fn receipts(&self) -> Receipts {
        Receipts::UntilReset
    }

    /// Asks the server once, at the start, whether the settings can work.
    fn check(&self) -> BoxFuture<'_, Result<(), Unfit>> {
        Box::pin(async { Ok(()) })
    }

    /// For `berth-connect resume` and `reset`: lets a partition go on although the sink has lost its records or position. Returns
    /// what had stopped it, if anything.
    fn accept_loss<'a>(&'a self, _partition: &'a str, _is_reset: bool) -> Reply<'a, Option<String>> {
        Box::pin(async { Ok(None) })
    }

    /// For `berth-connect reset` after a gap, if receipts are [needless](Receipts::Needless): removes the flow's results, because
    /// the records that come again would not replace them all. Returns a line for the operator, if there is anything to say.
    fn clear(&self) -> Reply<'_, Option<String>> {
        Box::pin(async { Ok(None) })
    }

    /// Opens a partition, whose name is any text that is unique within the flow. Many partitions are open and write at once.
    ///
    /// A sink that stores positions must **fence**: once this returns, no earlier writer of the partition, in any process, can
    /// commit a position, and the returned position includes every commit of theirs, also one whose outcome was unknown.
    fn open<'a>(&'a self, partition: &'a str) -> Reply<'a, Opened>;

    /// Returns a partition's position. Unlike [`Self::open`], it need not fence.
    fn position<'a>(&'a self, partition: &'a str) -> Reply<'a, Option<String>> {
        Box::pin(async move { Ok(self.open(partition).await?.position) })
    }
}

/// How long a record whose dead letter was replayed must be kept from the sink.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Receipts {
    /// A repetition changes nothing, and the sink may need every record to fill itself again.
    Needless,
    /// A reset gives the sink every record again.
    UntilReset,
    /// The sink drops the records that a reset repeats, but knows a replayed record under another identity.
    Permanent,
}

pub struct Opened {
    pub writer: Box<dyn Writer>,
    /// Exactly the text of the last committed [`Batch::position`], if there is one.
    pub position: Option<String>,
}

pub trait Writer: Send {
    /// Returns once every record is durable, rejected or held. After an error the runner drops the writer and opens the partition again.
    fn write<'a>(&'a mut self, batch: Batch<'a>) -> Reply<'a, ()>;

    /// Is called for a page that has nothing to write, so that an idle sink can notice that its records are gone.
    fn idle(&mut self) -> Reply<'_, ()> {
        Box::pin(async { Ok(()) })
    }
}

/// The results of one page.
#[derive(Clone, Copy)]
pub struct Batch<'a> {
    /// Empty only if the sink stores positions and there is one to store.
    pub records: &'a [Record],
    /// The position to store, which means nothing to the sink. `None` if the source has no positions: several processes then write
    /// to the partition at once, so the sink must not fence this batch against the others.
    pub position: Option<&'a str>,
    pub delivery: &'a dyn Delivery,
}

/// What a writer can ask of the runner during a write.
pub trait Delivery: Send + Sync {
    /// Reports that the other system refuses this record, and would do so again. On `Ok` the dead letter is durable, and the writer
    /// goes on without the record. An error must be returned from the write. Await this before you commit the position, and before
    /// the entity's next record. Rejecting a record twice is harmless.
    ///
    /// The dead letters may be in the sink's own database, so hold no lock or last connection that they need.
    fn reject<'a>(&'a self, record: &'a Record, cause: &'a str) -> Reply<'a, ()>;

    /// Logs and counts an outage, and waits before the next attempt. `attempt` counts from 0. It is for writers that retry single
    /// records for ever, so that the rest of the batch is not sent again.
    fn pause<'a>(&'a self, attempt: u32, cause: &'a str) -> BoxFuture<'a, ()>;

    /// Offers the runner a record whose attempt has failed, and the later ones of its key. If this returns true, the runner writes
    /// them again one by one, while it goes on with other keys. It is only for sinks that store no positions.
    fn hold(&self, _records: &[&Record], _setback: &Setback) -> bool {
        false
    }

    /// What was given to [`Self::hold`], if this write has only the record that had failed.
    fn setback(&self) -> Option<Setback> {
        None
    }

    /// The cause of the dead letter, if this write is its replay.
    fn replayed_cause(&self) -> Option<&str> {
        None
    }
}

/// The failed attempts to write one record.
#[derive(Clone, Debug)]
pub struct Setback {
    pub failures: u32,
    pub since: Instant,
    /// Of the last failure.
    pub cause: String,
    /// The pause that the other system has asked for.
    pub retry_after: Duration,
}

impl std::fmt::Debug for Opened {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Opened").field("position", &self.position).finish_non_exhaustive()
    }
}

impl std::fmt::Debug for Batch<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Batch")
            .field("records", &self.records.len())
            .field("position", &self.position)
            .finish_non_exhaustive()
    }
}
