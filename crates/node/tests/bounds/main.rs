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
fn alone() -> MutexGuard<'static, ()> {
    static ALONE: Mutex<()> = Mutex::new(());
    ALONE.lock().unwrap_or_else(PoisonError::into_inner)
}
