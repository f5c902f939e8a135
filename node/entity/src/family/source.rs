//! The driver's only way to the rest of a family. A shard's executor and the test runner implement it.

use std::sync::{Arc, OnceLock};

use berth_types::ids::Version;
use berth_types::index::row::Row;

use super::Member;
use crate::EntityKey;
use crate::erased::{Kind, State};

/// Gives the driver the entities of a family as the next decision must see them.
pub trait Source {
    /// Returns an entity that the command runs or reads, or an ancestor of one. It is called once for each. `None` if the entity
    /// is not in memory.
    fn member(&mut self, key: &EntityKey) -> Option<Member>;

    /// Returns the family's entities of this kind whose stored rows may be out of date, including deleted ones. It is called once
    /// per kind, before the methods below. From then on, the command's result rests on the whole family, even if it is a failure.
    fn ahead(&mut self, root: &EntityKey, kind: &dyn Kind) -> Result<Vec<Arc<Changed>>, Stopped>;

    /// Returns a page of stored rows, in the order of the scan. It has fewer than `scan.count` only at the end of the range.
    fn rows(&mut self, scan: &Scan) -> Result<Vec<Row>, Stopped>;

    /// Says for each of these ancestors of stored rows whether it exists.
    fn exist(&mut self, ancestors: &[EntityKey]) -> Result<Vec<bool>, Stopped>;

    /// Returns the state of each entity whose stored row has this version.
    fn states(&mut self, kind: &dyn Kind, rows: &[(EntityKey, Version)]) -> Result<Vec<State>, Stopped>;

    /// True if an entity that a query has found, or one of its ancestors, has expired and is not deleted yet. The query then ends
    /// with [`Halt::Stopped`](super::Halt::Stopped), so that the source can delete them first.
    fn has_expired(&mut self, _key: &EntityKey, _version: Version, _state: &State) -> Result<bool, Stopped> {
        Ok(false)
    }

    /// Is told of every call of a decision, before that is answered.
    fn note_call(&mut self) -> Result<(), Stopped> {
        Ok(())
    }

    /// Only a simulation has any. Builds without debug assertions never ask.
    fn has_bug(&self, _bug: Bug) -> bool {
        false
    }
}

/// The source cannot answer now, and has noted why.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stopped;

/// An entity whose stored rows do not count. A source may keep it for further commands, as long as the kinds stay the same.
#[derive(Debug)]
pub struct Changed {
    pub key: EntityKey,
    pub member: Member,
    /// Its present rows, each with the place of its index. The first query computes them.
    pub(super) rows: OnceLock<Vec<(usize, Row)>>,
}

impl Changed {
    pub fn new(key: EntityKey, member: Member) -> Self {
        Self { key, member, rows: OnceLock::new() }
    }
}

/// A request for a page of one index. Its keys are those of [`Row`], without the prefix of a store.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Scan {
    pub root: EntityKey,
    pub kind: &'static str,
    /// The index's [hash](crate::indexes::Declared::hash).
    pub index: u64,
    pub from: Vec<u8>,
    /// The first key beyond the range.
    pub to: Vec<u8>,
    pub is_descending: bool,
    pub count: usize,
}

/// The planted bugs that live in the driver. This crate cannot see the simulation, so the source maps them to its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    QuerySkipsOwnRuns,
    LimitBeforeMerge,
    QueryShowsOrphans,
    TryRunKeepsWrites,
    TryRunForgetsReads,
}
