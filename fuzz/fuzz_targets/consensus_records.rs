#![no_main]
//! Fuzzes the decoding of Raft's stored records and messages. See `highwater_fuzz::consensus_records`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| highwater_fuzz::consensus_records(data));
