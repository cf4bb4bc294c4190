//! Works through a list on a bounded number of threads.

use highwater_base::Lock as _;
use std::sync::Mutex;
use std::thread::Builder;

/// Returns the results in order. The caller's thread works too, so this finishes even if no other can be started.
pub(crate) fn map<T: Send, R: Send>(threads_max: usize, items: Vec<T>, work: impl Fn(T) -> R + Sync) -> Vec<R> {
    let threads = threads_max.min(items.len());
    let waiting = Mutex::new(items.into_iter().enumerate());
    let results = Mutex::new(Vec::new());
    let next = || waiting.locked().next();
    let drain = || {
        while let Some((position, item)) = next() {
            let result = work(item);
            results.locked().push((position, result));
        }
    };
    std::thread::scope(|scope| {
        for _ in 1..threads {
            drop(Builder::new().spawn_scoped(scope, drain));
        }
        drain();
    });
    let mut results = std::mem::take(&mut *results.locked());
    results.sort_by_key(|(position, _)| *position);
    results.into_iter().map(|(_, result)| result).collect()
}
