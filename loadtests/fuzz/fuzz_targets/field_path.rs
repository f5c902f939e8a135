//! Fuzzes field paths, their meaning in a schema, and decimals.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| berth_shared::schema::fuzz::paths(data));
