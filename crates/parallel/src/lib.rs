//! The one parallel loop.
//!
//! # Purpose
//! Works through a list of blocking jobs, such as requests, on a bounded number of threads and with bounded memory.
//!
//! # Modules
//! - `budget`: the bytes that running jobs may hold
//!
//! # Invariants
//! A loop finishes even if no thread can be started, because the caller then does the work. Thread pools fail in that
//! case. No job starts after one has failed, and none outlives its loop.
//!
//! # Must not depend on
//! Any workspace crate except `base`.

mod budget;
#[cfg(test)]
mod tests;

use budget::Budget;
use highwater_base::{Lock as _, planted};
use std::convert::Infallible;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::mpsc::sync_channel;
use std::thread::{Builder, JoinHandle};

/// Starts a thread that works on `input`.
/// # Errors
/// No thread can be started. The caller gets `input` back, to do the work itself or to try again.
pub fn spawn_with<T: Send + 'static, R: Send + 'static>(
    name: &str,
    input: T,
    work: fn(T) -> R,
) -> Result<JoinHandle<R>, (std::io::Error, T)> {
    let (sender, receiver) = sync_channel(1);
    match Builder::new().name(name.to_owned()).spawn(move || work(receiver.recv().expect("the input follows"))) {
        Ok(thread) => {
            sender.send(input).expect("the thread waits for its input");
            Ok(thread)
        }
        Err(error) => Err((error, input)),
    }
}

/// A list of jobs, and the limits under which they run.
pub struct Jobs<T> {
    /// Each item, after the bytes that its job holds.
    items: Vec<(u64, T)>,
    threads_max: usize,
    held_bytes_max: u64,
    new_thread: fn() -> Builder,
}

impl<T: Send> Jobs<T> {
    /// One job for each item.
    pub fn new(threads_max: usize, items: impl IntoIterator<Item = T>) -> Self {
        Self::sized(threads_max, u64::MAX, items.into_iter().map(|item| (0, item)))
    }

    /// Each item comes after the bytes that its job holds. A job that exceeds `held_bytes_max` runs alone.
    pub fn sized(threads_max: usize, held_bytes_max: u64, items: impl IntoIterator<Item = (u64, T)>) -> Self {
        Self { items: Vec::from_iter(items), threads_max, held_bytes_max, new_thread: Builder::new }
    }

    /// Returns the results in the order of the items.
    pub fn map<R: Send>(self, work: impl Fn(T) -> R + Sync) -> Vec<R> {
        let Ok(results) = self.try_map(|item| Ok::<_, Infallible>(work(item)));
        results
    }

    /// Like [`Self::map`], for jobs that can fail.
    /// # Errors
    /// The first failure.
    pub fn try_map<R: Send, E: Send>(self, work: impl Fn(T) -> Result<R, E> + Sync) -> Result<Vec<R>, E> {
        let mut results = Vec::from_iter(self.items.iter().map(|_| None));
        self.run(work, |position, result| {
            results[position] = Some(result);
            Ok(())
        })?;
        Ok(results.into_iter().map(|result| result.expect("without a failure, every job has run")).collect())
    }

    /// Passes each item's position and result to `take`, on the calling thread and in any order. After a job has failed,
    /// `take` still gets the results of the running jobs, so that a later attempt need not repeat them.
    /// # Errors
    /// The first failure of `work` or `take`.
    pub fn run<R: Send, E: Send>(
        self,
        work: impl Fn(T) -> Result<R, E> + Sync,
        mut take: impl FnMut(usize, R) -> Result<(), E>,
    ) -> Result<(), E> {
        let threads = self.threads();
        let budget = Budget::new(self.held_bytes_max);
        let waiting = Mutex::new(self.items.into_iter().enumerate());
        let has_failed = AtomicBool::new(false);
        let run_next = || {
            let (position, (bytes, item)) = waiting.locked().next()?;
            let held = budget.hold(bytes);
            if has_failed.load(SeqCst) {
                return None;
            }
            let result = work(item);
            has_failed.fetch_or(result.is_err(), SeqCst);
            Some((position, result, held))
        };
        std::thread::scope(|scope| {
            // The channel has no buffer, so that results cannot pile up before a slow `take`.
            let (sender, finished) = sync_channel(0);
            for _ in 0..threads {
                let sender = sender.clone();
                let drain = move || {
                    while let Some(job) = run_next() {
                        if sender.send(job).is_err() {
                            break;
                        }
                    }
                };
                if (self.new_thread)().spawn_scoped(scope, planted::inherit(drain)).is_err() {
                    break;
                }
            }
            drop(sender);
            let mut outcome = Ok(());
            // The second iterator finds jobs only if no thread has started.
            for (position, result, _held) in finished.into_iter().chain(std::iter::from_fn(run_next)) {
                match result {
                    Ok(result) => {
                        if let Err(error) = take(position, result) {
                            has_failed.store(true, SeqCst);
                            return outcome.and(Err(error));
                        }
                    }
                    Err(error) => outcome = outcome.and(Err(error)),
                }
            }
            outcome
        })
    }

    /// As many as can work at once. The caller runs jobs that could only run one at a time.
    fn threads(&self) -> usize {
        let smallest = self.items.iter().map(|(bytes, _)| *bytes).min().unwrap_or(0);
        let fitting = usize::try_from(self.held_bytes_max / smallest.max(1)).unwrap_or(usize::MAX);
        let threads = self.threads_max.min(self.items.len()).min(fitting);
        if threads > 1 { threads } else { 0 }
    }
}
