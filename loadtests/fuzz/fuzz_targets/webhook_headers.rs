//! Fuzzes the verification of incoming webhooks.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| berth_connect::webhook_fuzz::headers(data));
