//! Tests that memory, CPU time and disk reads stay bounded with many streams, many readers and much data.
//!
//! Memory is counted for the whole process, so that one test runs at a time.

mod counting;
mod host;
mod payload;
mod readers;
mod streams;

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Keeps the other tests of this binary from running concurrently.
fn run_exclusively() -> MutexGuard<'static, ()> {
    static TEST_LOCK: Mutex<()> = Mutex::new(());
    TEST_LOCK.lock().unwrap_or_else(PoisonError::into_inner)
}
