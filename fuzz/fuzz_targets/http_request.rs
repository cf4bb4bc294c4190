#![no_main]
//! Fuzzes the parsing of an HTTP request's target and headers. See `highwater_fuzz::http_request`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| highwater_fuzz::http_request(data));
