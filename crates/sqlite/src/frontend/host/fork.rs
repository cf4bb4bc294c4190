//! Fork handling. A child must not touch its parent's databases.

use crate::frontend::host::{self, Host};
use crate::frontend::vfs::registry::Frozen;
use crate::frontend::vfs::upkeep;
use crate::local::engine::{file_locks, timer};
use std::cell::UnsafeCell;
use std::sync::{MutexGuard, Once, RwLockWriteGuard};

pub use crate::sys::fork_generation::generation;

/// The locks held from the moment before a fork until it is over, on both sides.
struct ForkLocks(UnsafeCell<Option<Locks>>);

struct Locks {
    _relays: RwLockWriteGuard<'static, ()>,
    _hosts: MutexGuard<'static, Vec<&'static Host>>,
    registry: Frozen<'static>,
    handles: MutexGuard<'static, file_locks::Handles>,
    _upkeep: upkeep::Frozen,
    _timer: timer::Frozen,
}

// SAFETY: written only by the handlers below, by the thread that forks and under the locks it holds.
unsafe impl Sync for ForkLocks {}

static FORK_LOCKS: ForkLocks = ForkLocks(UnsafeCell::new(None));

/// Installs the handlers, once.
pub fn install() {
    static INSTALLED: Once = Once::new();
    INSTALLED.call_once(|| {
        // SAFETY: the handlers are never unloaded, because the library stays mapped.
        unsafe {
            libc::pthread_atfork(Some(before), Some(after_in_parent), Some(after_in_child));
            libc::atexit(at_exit);
        }
    });
}

extern "C" fn at_exit() {
    drop(std::panic::catch_unwind(|| host::registry().exit()));
    drop(std::panic::catch_unwind(upkeep::close_watchers));
}

unsafe extern "C" fn before() {
    // Use the normal lock order, to avoid a deadlock.
    let relays = crate::remote::relay::table::freeze();
    let hosts = host::hosts();
    let registry = host::registry().freeze();
    let upkeep = upkeep::freeze();
    let timer = timer::freeze();
    let handles = file_locks::handles();
    let held = Locks { _relays: relays, _hosts: hosts, registry, handles, _upkeep: upkeep, _timer: timer };
    // SAFETY: the locks were just taken, so no other fork is between its handlers.
    unsafe { *FORK_LOCKS.0.get() = Some(held) };
}

unsafe extern "C" fn after_in_parent() {
    // SAFETY: the lock taken by `before` is still held.
    drop(unsafe { (*FORK_LOCKS.0.get()).take() });
}

unsafe extern "C" fn after_in_child() {
    crate::sys::fork_generation::advance();
    // SAFETY: as in the parent; the child has this one thread only.
    let held = unsafe { (*FORK_LOCKS.0.get()).take() };
    if let Some(mut held) = held {
        held.handles.disown();
        held.registry.disown();
    }
}
