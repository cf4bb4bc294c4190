#![no_main]
//! Fuzzes the decoding and verification of firehose messages. See `highwater_fuzz::consumer_frame`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| highwater_fuzz::consumer_frame(data));
