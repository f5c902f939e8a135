//! Tests of the planner in a simulated world, whose members join, leave, die and flap.

pub(crate) mod cluster;
mod command;
mod deciding;
mod flapping;
mod growing;
mod raising;
mod regions;
mod running;
mod shifting;
mod world;
