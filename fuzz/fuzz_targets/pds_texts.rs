#![no_main]
//! Fuzzes the parsing of PDS restore markers, relay states, cursors and host names. See `highwater_fuzz::pds_texts`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| highwater_fuzz::pds_texts(data));
