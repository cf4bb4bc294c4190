#![no_main]
//! Fuzzes applying a SQLite `-wal` or `-journal` file. See `highwater_fuzz::sqlite_wal`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| highwater_fuzz::sqlite_wal(data));
