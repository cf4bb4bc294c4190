//! Locking that ignores poisoning.

use highwater_base::Lock as _;
use std::sync::{Mutex, MutexGuard};

/// Takes a lock, even if it is poisoned.
///
/// A panic in one callback must not cause another in the next. The protected data is consistent between calls, and the
/// VFS stops a database whose callback panicked.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.locked()
}
