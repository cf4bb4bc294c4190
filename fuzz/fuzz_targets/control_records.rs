#![no_main]
//! Fuzzes the decoding of commands and records for API keys, accounts and plans. See `highwater_fuzz::control_records`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| highwater_fuzz::control_records(data));
