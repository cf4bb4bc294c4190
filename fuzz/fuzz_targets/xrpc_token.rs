#![no_main]
//! Fuzzes the parsing of session and service auth tokens. See `highwater_fuzz::xrpc_token`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| highwater_fuzz::xrpc_token(data));
