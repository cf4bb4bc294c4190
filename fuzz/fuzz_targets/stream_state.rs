#![no_main]
//! Fuzzes the decoding of stored stream state. See `highwater_fuzz::stream_state`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| highwater_fuzz::stream_state(data));
