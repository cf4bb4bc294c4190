#![no_main]
//! Fuzzes the decoding of the greeting between nodes. See `highwater_fuzz::peer_hello`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| highwater_fuzz::peer_hello(data));
