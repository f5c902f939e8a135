//! Fuzzes the changes of state in the events of scripts, and stored deployments.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| berth_node::entity::script::fuzz::stored(data));
