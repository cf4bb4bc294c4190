#![no_main]
//! Fuzzes the parser of a backup's `pds.files`. See `highwater_fuzz::backup_pds_files`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| highwater_fuzz::backup_pds_files(data));
