#![no_main]
//! Fuzzes the decoding of the PDS key file and encrypted secrets. See `highwater_fuzz::host_secret`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| highwater_fuzz::host_secret(data));
