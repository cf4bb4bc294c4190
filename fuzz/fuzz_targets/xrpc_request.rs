#![no_main]
//! Fuzzes the parsing of XRPC queries, write inputs and subscriber messages. See `highwater_fuzz::xrpc_request`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| highwater_fuzz::xrpc_request(data));
