#![no_main]
//! See `highwater_fuzz::sqlite_checksums`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| highwater_fuzz::sqlite_checksums(data));
