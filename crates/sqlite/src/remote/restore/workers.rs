//! Runs the transfers of chunks on a few threads.

use crate::local::bind::BindError;
use crate::remote::replicator::StreamError;
use crate::remote::replicator::connect::RemoteStream;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::mpsc::sync_channel;

/// Bytes of pages that all workers hold. Each also holds them compressed, and once more while it verifies them.
const HELD_BYTES_MAX: u64 = 32 << 20;

/// Runs `job` for each of `items`, and passes the results to `done` on the calling thread, in any order. Starts no job
/// after one has failed. `item_bytes` is the size of a chunk.
pub(crate) fn for_each<I: Copy + Send + Sync, T: Send>(
    remote: &RemoteStream,
    items: &[I],
    item_bytes: u64,
    job: impl Fn(I) -> Result<T, StreamError> + Sync,
    done: impl FnMut(I, T),
) -> Result<(), StreamError> {
    for_each_on(remote.transport().workers_max, items, item_bytes, job, done)
}

/// Like [`for_each`], with another limit than the transport's.
pub(super) fn for_each_on<I: Copy + Send + Sync, T: Send>(
    workers_max: u64,
    items: &[I],
    item_bytes: u64,
    job: impl Fn(I) -> Result<T, StreamError> + Sync,
    mut done: impl FnMut(I, T),
) -> Result<(), StreamError> {
    let workers = (HELD_BYTES_MAX / item_bytes.max(1)).clamp(1, workers_max) as usize;
    let next = AtomicUsize::new(0);
    std::thread::scope(|scope| {
        let (sender, results) = sync_channel(0);
        for _ in 0..workers.min(items.len()) {
            let (sender, next, job) = (sender.clone(), &next, &job);
            let work = move || {
                while let Some(item) = items.get(next.fetch_add(1, SeqCst)) {
                    let result = job(*item);
                    if result.is_err() {
                        next.store(items.len(), SeqCst);
                    }
                    if sender.send((*item, result)).is_err() {
                        return;
                    }
                }
            };
            std::thread::Builder::new().spawn_scoped(scope, work).map_err(BindError::Io)?;
        }
        drop(sender);
        let mut failure = None;
        for (item, result) in results {
            match result {
                Ok(value) => done(item, value),
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        failure.map_or(Ok(()), Err)
    })
}
