//! Messages between entities, and timers: the agenda that stores them, and the tasks that run them.

pub mod agenda;
pub(crate) mod agenda_reads;
pub mod chains;
pub mod courier;
pub mod errand;
pub(crate) mod head_cache;
pub mod pending;
