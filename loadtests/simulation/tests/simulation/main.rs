//! Simulated clusters. One executable, so that the long runs share the processors.

mod chains;
mod clocks;
mod entities;
mod killing;
mod regressions;
mod retries;
mod seeds;
