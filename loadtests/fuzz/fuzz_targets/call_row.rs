//! Fuzzes the readers of the rows of calls, and the check of their paths.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| berth_node::shard::messaging::fuzz::call_rows(data));
