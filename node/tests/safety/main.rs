//! Whole nodes under wrong clocks, in updates between releases, and after recoveries.

#[path = "../support/mod.rs"]
mod support;

mod clocks;
mod cluster;
mod fence;
mod versions;
