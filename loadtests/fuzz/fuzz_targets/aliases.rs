//! Fuzzes the search for serde's aliases in a body.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| berth_node::entity::aliases::fuzz::survey(data));
