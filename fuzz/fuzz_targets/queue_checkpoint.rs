#![no_main]
//! Fuzzes the decoding of a spool's checkpoint. See `highwater_fuzz::queue_checkpoint`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| highwater_fuzz::queue_checkpoint(data));
