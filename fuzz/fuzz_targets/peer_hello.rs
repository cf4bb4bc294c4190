#![no_main]
//! See `highwater_fuzz::peer_hello`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| highwater_fuzz::peer_hello(data));
