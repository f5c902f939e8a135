//! Test support that needs neither node nor gateway, so that any crate's tests can use it. Clusters are in `berth-testkit`.

#[cfg(feature = "http")]
pub mod http;
pub mod ports;
pub mod process;
mod replay;
#[cfg(feature = "http")]
pub mod socket;
mod warnings;

pub use replay::replay;
pub use warnings::Warnings;

/// Far longer than anything in a test takes, so that only a hang exceeds it.
pub const TIMEOUT: std::time::Duration = std::time::Duration::from_mins(2);

/// The number of seeds for a test: `count` times the variable `TEST_SEEDS_FACTOR`, which the nightly run sets.
pub fn scaled(count: u64) -> u64 {
    let Ok(text) = std::env::var("TEST_SEEDS_FACTOR") else { return count };
    let factor: std::num::NonZeroU64 = text.parse().expect("TEST_SEEDS_FACTOR must be a whole number above 0");
    count * factor.get()
}

/// The number of repetitions of a slow test: `usual`, or `at_night` if the seeds are [`scaled`].
pub fn repetitions(usual: u64, at_night: u64) -> u64 {
    if scaled(1) > 1 { at_night } else { usual }
}
