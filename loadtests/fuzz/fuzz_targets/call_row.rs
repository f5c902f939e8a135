//! Fuzzes the parser and the readers of the agenda's rows, and the check of calls' paths.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| berth_node::shard::messaging::fuzz::call_rows(data));
