#![no_main]
//! Fuzzes checking the structure of a database. See `highwater_fuzz::sqlite_btree`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| highwater_fuzz::sqlite_btree(data));
