#![no_main]
//! Fuzzes reading capture's history. See `highwater_fuzz::sqlite_history`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| highwater_fuzz::sqlite_history(data));
