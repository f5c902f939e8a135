//! Fuzzes the bodies of batches, and the requests in them.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| berth_gateway::fuzz::batch(data));
