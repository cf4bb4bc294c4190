#![no_main]
//! Fuzzes the changed ranges of a commit record. See `highwater_fuzz::commit_ranges`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| highwater_fuzz::commit_ranges(data));
