#![no_main]
//! Fuzzes the decoding of repository commits. See `highwater_fuzz::repo_commit`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| highwater_fuzz::repo_commit(data));
