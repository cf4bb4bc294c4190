#![no_main]
//! Fuzzes the decoding of a database's `meta` file. See `highwater_fuzz::sqlite_meta`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| highwater_fuzz::sqlite_meta(data));
