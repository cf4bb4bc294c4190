//! Runs the transfers of chunks on a few threads.

use crate::remote::replicator::StreamError;
use crate::remote::replicator::connect::RemoteStream;
use highwater_parallel::Jobs;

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
    let jobs = Jobs::sized(workers_max as usize, HELD_BYTES_MAX, items.iter().map(|item| (item_bytes, *item)));
    jobs.run(job, |position, result| {
        done(items[position], result);
        Ok(())
    })
}
