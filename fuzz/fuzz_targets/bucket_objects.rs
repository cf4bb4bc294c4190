#![no_main]
//! Fuzzes the decoders of a database in a bucket. See `highwater_fuzz::bucket_objects`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| highwater_fuzz::bucket_objects(data));
