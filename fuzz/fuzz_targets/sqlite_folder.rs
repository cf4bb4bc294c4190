#![no_main]
//! Fuzzes opening a replicated database with corrupt files. See `highwater_fuzz::sqlite_folder`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| highwater_fuzz::sqlite_folder(data));
