#![no_main]
//! Fuzzes reading the catalog of a directory's files. See `highwater_fuzz::files_catalog`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| highwater_fuzz::files_catalog(data));
