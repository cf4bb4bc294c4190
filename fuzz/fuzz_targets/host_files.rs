#![no_main]
//! Fuzzes the decoding of the PDS directory's metadata files. See `highwater_fuzz::host_files`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| highwater_fuzz::host_files(data));
