#![no_main]
//! See `highwater_fuzz::queue_record`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| highwater_fuzz::queue_record(data));
