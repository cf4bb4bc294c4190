#![no_main]
//! Fuzzes the decoding of replication messages between nodes. See `highwater_fuzz::peer_packet`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| highwater_fuzz::peer_packet(data));
