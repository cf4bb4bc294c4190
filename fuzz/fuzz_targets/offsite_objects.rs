#![no_main]
//! Fuzzes the decoders of an off-site backup. See `highwater_fuzz::offsite_objects`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| highwater_fuzz::offsite_objects(data));
