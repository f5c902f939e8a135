//! Fuzzes the decoders of the feed's and the indexes' rows, which other nodes send in snapshots.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| berth_node::shard::derived::fuzz::rows(data));
