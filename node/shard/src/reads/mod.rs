//! Reads of states, histories and listings, and the requests that wait for more to be applied.

pub mod history;
pub mod listing;
pub mod polling;
pub mod reader;
pub mod waiting;
