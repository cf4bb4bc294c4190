#![no_main]
//! Fuzzes the payload of a compressed batch. See `highwater_fuzz::compressed_batch`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| highwater_fuzz::compressed_batch(data));
