#![no_main]
//! Fuzzes the decoding of a node's cluster file. See `highwater_fuzz::node_cluster_file`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| highwater_fuzz::node_cluster_file(data));
