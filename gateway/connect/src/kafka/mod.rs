//! The sink and the source for Kafka, on librdkafka. They use topics that exist, and create only the topic of positions.

mod checker;
mod cluster;
mod positions;
mod reader;
mod settings;
mod sink;
mod source;
mod token;
mod trail;

pub(crate) use sink::sink;
pub(crate) use source::source;
