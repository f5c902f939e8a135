//! Fuzzes the lines that two releases exchange in a rehearsal, and the comparison of their schemas and states.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| berth_node::rehearse::fuzz::rehearsal(data));
