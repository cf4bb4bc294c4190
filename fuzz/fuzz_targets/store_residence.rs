#![no_main]
//! Fuzzes the loading and eviction of a store's objects. See `highwater_fuzz::store_residence`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| highwater_fuzz::store_residence(data));
