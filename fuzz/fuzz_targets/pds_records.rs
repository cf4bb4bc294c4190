#![no_main]
//! Fuzzes the decoding of PDS WAL records and stored state. See `highwater_fuzz::pds_records`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| highwater_fuzz::pds_records(data));
