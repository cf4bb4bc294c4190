#![no_main]
//! Fuzzes the decoding of a node's member file. See `highwater_fuzz::node_member`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| highwater_fuzz::node_member(data));
