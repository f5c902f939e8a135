//! Work on a shard that no request asks for: the [`jobs`] that pass over entities and their [`driver`], hand-offs, splits,
//! preloading, the healing of states, and the digests by which replicas are compared.

pub mod derived;
pub mod digests;
pub mod driver;
pub mod hand_off;
mod healing;
pub mod jobs;
pub mod split;
pub mod undeleting;
pub mod unread;
pub mod warming;
