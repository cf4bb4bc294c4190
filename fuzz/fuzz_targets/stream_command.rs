#![no_main]
//! Fuzzes the decoding of stream commands. See `highwater_fuzz::stream_command`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| highwater_fuzz::stream_command(data));
