//! Style as a test: only what breaks correctness when it slips.

mod cycles;
mod dependencies;
mod http_layers;
mod imports;
mod sources;
