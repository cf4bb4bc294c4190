//! Integration tests of the log: crashes, I/O errors, corruption and golden files.

mod common;
mod corruption;
mod crash;
mod faults;
mod golden;
mod reclaim;
mod rollback;
mod sector_marks;
mod unzeroed;
mod writer;
