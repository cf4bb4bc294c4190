//! Tests that memory, CPU time and disk reads stay bounded with many streams, many readers and much data.
//!
//! Memory is counted for the whole process, so that one test runs at a time.

mod counting;
mod host;
mod payload;
mod readers;
mod streams;

use highwater_base::Lock as _;
use std::sync::{Mutex, MutexGuard};

/// Keeps the other tests of this binary from running concurrently.
fn run_exclusively() -> MutexGuard<'static, ()> {
    static TEST_LOCK: Mutex<()> = Mutex::new(());
    TEST_LOCK.locked()
}
