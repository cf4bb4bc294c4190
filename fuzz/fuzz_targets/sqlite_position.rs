#![no_main]
//! Fuzzes the parser of position tokens. See `highwater_fuzz::sqlite_position`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| highwater_fuzz::sqlite_position(data));
