#![no_main]
//! Fuzzes the client's parsing of HTTP responses. See `highwater_fuzz::client_answer`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| highwater_fuzz::client_answer(data));
