#![no_main]
//! Fuzzes the decoding of a database snapshot's manifest. See `highwater_fuzz::sqlite_snapshot`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| highwater_fuzz::sqlite_snapshot(data));
