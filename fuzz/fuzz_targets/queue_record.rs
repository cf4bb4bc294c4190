#![no_main]
//! Fuzzes the decoding of a spool's log records. See `highwater_fuzz::queue_record`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| highwater_fuzz::queue_record(data));
