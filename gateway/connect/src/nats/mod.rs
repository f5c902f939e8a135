//! The sink and the source for NATS JetStream. They use streams that exist, and create only the bucket of positions.

mod direct;
mod headers;
mod position;
mod reader;
#[cfg(test)]
#[allow(clippy::duplicate_mod, reason = "each driver replays its own corpus")]
#[path = "../../../../loadtests/fuzz/replay.rs"]
mod replay;
mod server;
mod sink;
mod source;
mod trail;

#[cfg(fuzzing)]
pub use headers::fuzz;
pub(crate) use sink::sink;
pub(crate) use source::source;
