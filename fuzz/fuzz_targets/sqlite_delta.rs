#![no_main]
//! Fuzzes the decoding of a set-aside database. See `highwater_fuzz::sqlite_delta`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| highwater_fuzz::sqlite_delta(data));
