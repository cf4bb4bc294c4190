#![no_main]
//! Fuzzes the parsing of appends to a JSON stream. See `highwater_fuzz::http_json`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| highwater_fuzz::http_json(data));
