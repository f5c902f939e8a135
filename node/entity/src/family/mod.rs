//! Families: an entity and all entities below it, which one command can change together. This module has the rules that a shard's
//! executor and the test runner share. Pure, except that a kind's script blocks.

mod asking;
mod attempts;
mod declarations;
mod driver;
mod life;
mod reference;
mod removal;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use bytes::Bytes;

use berth_types::ids::Version;

use crate::ambient::Ambient;
use crate::erased::{Accepted, Command, Error, Kind, State, Verdict};
use crate::{Context, EntityKey, Registry};

pub use asking::Question;
pub(crate) use asking::{Ask, Asked, Asking, Run, interruption};
pub use berth_types::index::schema::REFERENCE as REF;
pub(crate) use declarations::{check_erasing, check_kind, undeclared_erasure};
pub use driver::{decide, decide_observed};
pub use life::{Life, retired, retired_alone, retirement, retires_ids, settle};
pub use reference::Ref;
pub use removal::{
    DOES_MORE_DETAIL, LastState, NOT_DELETABLE, OnLastState, may_erase, only_erases, refuse_deletion,
    refuse_while_waiting, state_to_erase,
};

/// Limit on the entities of one command, including its own and all ancestors.
pub const ENTITIES_MAX: usize = 32;
/// Limit on the calls of `run` and `read` in one command. Each one repeats the decision of a kind in Rust.
pub const ASKS_MAX: usize = 128;
/// Interval at which a timer rings again if it has used `run` or `read` and changed nothing, because the cause may be a relative.
/// It rings in the next such interval, and so within a minute.
pub const WAITING_TIMER_MICROS: u64 = 29_000_000;
/// Code of the rejection for a command whose entity, or an ancestor of it, does not exist.
pub const NOT_FOUND: &str = "not-found";
pub const NO_PARENT_DETAIL: &str = "the entity's parent does not exist; create the parent first";

/// An entity as a decision sees it.
#[derive(Clone, Debug)]
pub struct Member {
    pub version: Version,
    pub life: Life,
    /// It does not matter unless the entity exists.
    pub state: State,
    /// It does not matter unless the entity is deleted.
    pub last: LastState,
}

/// A command that has passed its rules and its precondition.
#[derive(Debug)]
pub struct Deciding<'a> {
    pub registry: &'a Registry,
    pub kind: &'a Arc<dyn Kind>,
    pub own: Member,
    pub command: &'a Command,
    pub context: Context<'a>,
    pub ambient: Ambient,
    /// The result of the first attempt, if the caller has made it with the same inputs.
    pub first: Option<Box<Question>>,
    /// False on a thread that must not wait for a script.
    pub may_block: bool,
}

/// The result of a command for its whole family. All of it is committed, or nothing.
#[derive(Clone, Debug)]
pub struct Group {
    /// The decision of the command's own entity, or the first rejection of any entity.
    pub verdict: Verdict,
    /// The entity whose `decide` has rejected the command, if one has.
    pub refuser: Option<EntityKey>,
    /// True if the decision has used `run` or `read`.
    pub has_asked: bool,
    /// All other entities on which the verdict rests. Ancestors come before their children.
    pub relatives: Vec<Relative>,
}

#[derive(Clone, Debug)]
pub struct Relative {
    pub key: EntityKey,
    pub kind: Arc<dyn Kind>,
    pub before: Member,
    /// The merged results of its commands, with at least one event. `None` if it does not change.
    pub accepted: Option<Accepted>,
    /// Its state as JSON, if it changes.
    pub json: Option<Bytes>,
}

/// The beginning or the end of a `run`, for traces. An end belongs to the latest `run` that has not ended.
#[derive(Clone, Copy, Debug)]
pub enum RunStep<'a> {
    Began {
        kind: &'a str,
        command: &'a str,
    },
    Accepted,
    Rejected {
        reason: &'a str,
    },
    Failed,
    /// The whole command is decided again, for example once a relative is loaded.
    Interrupted,
}

/// Reasons why a command has no result. Nothing has changed.
#[derive(Debug)]
pub enum Halt {
    /// The caller did not have this entity.
    Missing(EntityKey),
    /// The caller did not have the state of this entity before its tombstone, which has this version.
    MissingLastState(EntityKey, Version),
    /// The command runs one on an erased entity whose descendants are not gone yet.
    Sweeping,
    /// A script must run, but the thread must not block.
    Blocks,
    /// This entity's history must first be replayed for a higher state version.
    Outdated(EntityKey),
    /// The `migrate` of a relative has failed.
    Unmigrated(Error),
    Failed(Error),
}
