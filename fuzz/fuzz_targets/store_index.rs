#![no_main]
//! Fuzzes the decoding of a store's index. See `highwater_fuzz::store_index`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| highwater_fuzz::store_index(data));
