//! Fuzzes the readers of NDJSON, JSON and CSV files.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| berth_connect::fuzz_file_read(data));
