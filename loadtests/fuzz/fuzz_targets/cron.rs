//! Fuzzes schedules and their time zones.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| berth_node::entity::cron::fuzz(data));
