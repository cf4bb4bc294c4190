#![no_main]
//! Fuzzes the decoding of the claims and batches in a database's stream. See `highwater_fuzz::stream_batches`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| highwater_fuzz::stream_batches(data));
