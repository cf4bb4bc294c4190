#![no_main]
//! Fuzzes the reassembly of frames between nodes. See `highwater_fuzz::peer_frames`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| highwater_fuzz::peer_frames(data));
