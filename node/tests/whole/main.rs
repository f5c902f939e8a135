//! Whole nodes, on simulated disks and under simulated time except in `process` and `threads`. One executable,
//! because each further one takes long to build.

mod support;

mod admin;
mod admission;
mod archive;
mod array_queries;
mod calls;
mod collations;
mod comparisons;
mod deployments;
mod derived;
mod durability;
mod elasticity;
mod failed_migrations;
mod families;
mod findings;
mod footprint;
mod full_disks;
mod growth;
mod histories;
mod lifecycle;
mod limits;
mod membership;
mod misfits;
mod newer_fields;
mod node;
mod placement;
mod process;
mod recovery;
mod releases;
mod replicas;
mod replication;
mod residency;
mod rollbacks;
mod safety;
mod scripts;
mod serving_code;
mod shapes;
mod shard_count;
mod split_agenda;
mod split_recovery;
mod splitting;
mod stopping;
mod threads;
mod warnings;
