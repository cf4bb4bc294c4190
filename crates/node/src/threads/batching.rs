//! Batches the requests that a front end's event loop reads together, so that the shard processes them in one
//! iteration, with one WAL sync.

use super::{Reply, Shard, ShardMessage};
use crate::shard::Input;
use std::cell::RefCell;
use std::sync::Arc;
use std::task::{Poll, Waker};
use tokio::runtime::{Handle, RuntimeFlavor};

thread_local! {
    static BATCH: RefCell<Option<Batch>> = const { RefCell::new(None) };
}

struct Batch {
    /// Set while there are inputs.
    shard: Option<Arc<Shard>>,
    inputs: Vec<Input<Reply>>,
    task: Waker,
}

/// Replaces this thread's batch and submits the old one.
fn submit(next: Option<Batch>) {
    if let Ok(Some(Batch { shard: Some(shard), inputs, .. })) = BATCH.try_with(|batch| batch.replace(next)) {
        shard.post_all(inputs);
    }
}

struct Uninstall;

impl Drop for Uninstall {
    fn drop(&mut self) {
        submit(None);
    }
}

/// Batches the node requests of a single-threaded runtime, until dropped. Spawn it there once.
///
/// The first request schedules this task after all that are already runnable, so a lone request is not delayed.
/// # Panics
/// On any other kind of runtime, where the task could leave its thread.
pub async fn batch_requests() {
    assert_eq!(Handle::current().runtime_flavor(), RuntimeFlavor::CurrentThread);
    let _uninstall = Uninstall;
    std::future::poll_fn(|cx| {
        submit(Some(Batch { shard: None, inputs: Vec::new(), task: cx.waker().clone() }));
        Poll::<()>::Pending
    })
    .await;
}

/// Adds an input to this thread's batch, or posts it at once if there is none.
pub(crate) fn post_batched(shard: &Arc<Shard>, input: Input<Reply>) {
    let unbatched = BATCH.with_borrow_mut(|batch| {
        let Some(batch) = batch else { return Some(input) };
        if !Arc::ptr_eq(batch.shard.get_or_insert_with(|| Arc::clone(shard)), shard) {
            return Some(input);
        }
        if batch.inputs.is_empty() {
            batch.task.wake_by_ref();
        }
        batch.inputs.push(input);
        None
    });

    if let Some(input) = unbatched {
        shard.post(ShardMessage::Input(input));
    }
}
