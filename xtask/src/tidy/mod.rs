//! Style rules as tests, limited to those that protect correctness.

mod cycles;
mod dependencies;
mod hidden_tests;
mod http_layers;
mod imports;
mod rust_page;
mod sources;
