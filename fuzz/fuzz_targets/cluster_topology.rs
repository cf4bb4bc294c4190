#![no_main]
//! Fuzzes the decoding of cluster topologies and their changes. See `highwater_fuzz::cluster_topology`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| highwater_fuzz::cluster_topology(data));
