#![no_main]
//! Fuzzes the parsers of a database's outbox. See `highwater_fuzz::sqlite_outbox`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| highwater_fuzz::sqlite_outbox(data));
