//! Commands that look beyond their entity's current state: at its relatives, or at what a removal would cut off.
//!
//! Such a command passes through these modules in order:
//!
//! 1. [`super::families`] knows which kinds are related, and whether the command is decided here or in a job.
//! 2. [`kin`] makes the decision, and notes each of the [`relatives`] that it has seen.
//! 3. [`supplying`] fetches the relatives and rows that the decision asks for. For a query, [`scanning`] reads the
//!    store, and [`super::queried`] adds the changes that are not applied yet.
//! 4. [`grouping`] turns the relatives into records, which are applied together or not at all.
//!
//! A removal also asks its [`guards`], with the help of [`surveys`], and is held back by the entities that are [`waiting`] for calls.
//! It may need [`last_states`]. So may [`latecomers`], whose entity has expired.
//! [`busy`] reports to operators.

pub mod busy;
pub(super) mod grouping;
pub(super) mod guards;
pub(super) mod kin;
pub(super) mod last_states;
pub(super) mod latecomers;
pub(super) mod relatives;
pub mod revival;
pub(super) mod scanning;
pub(super) mod supplying;
pub(super) mod surveys;
pub(super) mod waiting;
