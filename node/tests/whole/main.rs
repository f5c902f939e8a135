//! Whole nodes on simulated disks, under simulated time. One executable, because each further one takes long to build.

#[path = "../support/mod.rs"]
mod support;

mod admin;
mod admission;
mod archive;
mod derived;
mod durability;
mod elasticity;
mod footprint;
mod full_disks;
mod growth;
mod histories;
mod membership;
mod node;
mod placement;
mod recovery;
mod releases;
mod replicas;
mod residency;
mod safety;
mod shard_count;
mod split_agenda;
mod split_recovery;
mod splitting;
