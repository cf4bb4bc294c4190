#![no_main]
//! Fuzzes the decoding of a snapshot's chunks, and the server's reading of a database. See `highwater_fuzz::sqlite_chunks`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| highwater_fuzz::sqlite_chunks(data));
