//! What a node keeps on its disk. The [`journal`] has the logs of all shards, whose entries are batches of [`record`]s. The
//! [`store`] has what results from applying them. Both reach their files through [`disk`]. This crate knows neither kinds nor
//! consensus.

pub mod checked_json;
pub mod disk;
pub mod fatal;
pub mod journal;
pub mod kept;
pub mod record;
pub mod replica_files;
pub mod store;
pub mod wiping;
