#![no_main]
//! Fuzzes reading the `-wal` of a running application. See `highwater_fuzz::sqlite_capture`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| highwater_fuzz::sqlite_capture(data));
