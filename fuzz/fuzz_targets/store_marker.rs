#![no_main]
//! Fuzzes the decoding of an offloaded data file's marker. See `highwater_fuzz::store_marker`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| highwater_fuzz::store_marker(data));
