#![no_main]
//! Fuzzes the decoding of a database's page checksum cache. See `highwater_fuzz::sqlite_checksums`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| highwater_fuzz::sqlite_checksums(data));
