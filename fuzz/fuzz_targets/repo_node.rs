#![no_main]
//! Fuzzes the decoding of Merkle search tree nodes. See `highwater_fuzz::repo_node`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| highwater_fuzz::repo_node(data));
