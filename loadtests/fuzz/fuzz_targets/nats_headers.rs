//! Fuzzes the headers of stored NATS messages.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| berth_connect::fuzz_nats_headers(data));
