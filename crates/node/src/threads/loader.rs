//! The threads that run index lookups for cache misses.

use super::shard::Loads;
use super::{PanicGuard, Reply, Shard, Shared};
use crate::shard::{Input, Load};
use highwater_base::{GroupId, Lock as _};
use std::io;
use std::sync::{Arc, Mutex, mpsc};
use std::thread::JoinHandle;
use std::time::Instant;

/// The number of threads. Each group has one lookup in flight, and a disk serves several reads in parallel.
const LOADERS: usize = 4;

/// Starts the threads. They end when the last sender of their work is gone.
pub(crate) fn loaders(queue: mpsc::Receiver<Loads>, shard: &Arc<Shard>) -> io::Result<Vec<JoinHandle<()>>> {
    pool("loader", LOADERS, queue, shard, |_, loads| loads.into_iter().map(run).collect())
}

fn run((group, load): (GroupId, Load)) -> Input<Reply> {
    let begun = Instant::now();
    let result = load.run();
    Input::Loaded { group, result, took_us: u64::try_from(begun.elapsed().as_micros()).unwrap_or(u64::MAX) }
}

/// Starts threads that share a queue and give each result to the shard.
pub(crate) fn pool<W: Send + 'static>(
    name: &'static str,
    threads: usize,
    queue: mpsc::Receiver<W>,
    shard: &Arc<Shard>,
    perform: fn(&Shared, W) -> Vec<Input<Reply>>,
) -> io::Result<Vec<JoinHandle<()>>> {
    let queue = Arc::new(Mutex::new(queue));
    let start = |_| {
        let queue = Arc::clone(&queue);
        let shard = Arc::clone(shard);
        let run = move || {
            let _guard = PanicGuard { shard: Arc::clone(&shard), name };
            let next = || queue.locked().recv().ok();
            while let Some(work) = next() {
                shard.post_all(perform(shard.shared(), work));
            }
        };
        std::thread::Builder::new().name(name.to_owned()).spawn(run)
    };
    (0..threads).map(start).collect()
}
