#![no_main]
//! See `highwater_fuzz::sqs_request`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| highwater_fuzz::sqs_request(data));
