//! Fuzzes the writer of CSV files, and its protection against formulas.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| berth_connect::fuzz_file_write(data));
