#![no_main]
//! Fuzzes the decoding of the restore marker, identity and clock jump files. See `highwater_fuzz::node_restored`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| highwater_fuzz::node_restored(data));
