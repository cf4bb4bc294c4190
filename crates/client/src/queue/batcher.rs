//! Lets concurrent calls share requests. Only an attempt is shared: each call keeps its own retries.
//!
//! A URL has one shared request in flight. The calls that arrive meanwhile wait, and the first of them sends the next.

use super::error::{Failed, QueueError};
use crate::transport::has_deadline;
use highwater_base::Lock as _;
use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::sync::mpsc::{self, SyncSender};
use std::sync::{Mutex, MutexGuard};

/// The server's limit on the items of a request.
const ITEMS_MAX: usize = 100;

/// Below the server's smallest limit on a request, 512 KiB.
const BYTES_MAX: usize = 500_000;

/// A call this large gains little from sharing, and few fit into one request. It goes alone, and waits for no other.
const ALONE_BYTES_MIN: usize = 32_000;

type Results<T> = Result<Vec<T>, Failed>;

/// What a waiting call does next.
enum Next<T> {
    Return(Results<T>),
    SendBatch,
    SendAlone,
}

struct Call<T> {
    /// JSON values, separated by commas.
    items: String,
    count: usize,
    next: SyncSender<Next<T>>,
}

impl<T> Call<T> {
    fn resume(self, next: Next<T>) {
        // Its thread waits until this arrives.
        drop(self.next.send(next));
    }
}

/// `T` is the result of one item.
pub(super) struct Batcher<T> {
    /// A URL has an entry while a thread sends its batch.
    waiting: Mutex<BTreeMap<String, VecDeque<Call<T>>>>,
}

impl<T> Default for Batcher<T> {
    fn default() -> Self {
        Self { waiting: Mutex::default() }
    }
}

impl<T> fmt::Debug for Batcher<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Batcher").finish_non_exhaustive()
    }
}

impl<T> Batcher<T> {
    /// Makes one attempt. `post` sends items that are separated by commas, and must have no effect if it is rejected.
    pub fn submit(&self, url: &str, items: &[String], post: impl Fn(&str) -> Results<T>) -> Results<T> {
        let count = items.len();
        let items = items.join(",");
        // A thread's deadline must neither pass while it waits, nor end the calls of others.
        if !(1..ITEMS_MAX).contains(&count) || items.len() >= ALONE_BYTES_MIN || has_deadline() {
            return post(&items);
        }
        let results = match self.wait(url, &items, count) {
            Next::Return(results) => Some(results),
            Next::SendBatch => Turn { batcher: self, url }.send(&items, count, &post),
            Next::SendAlone => None,
        };
        results.unwrap_or_else(|| post(&items))
    }

    fn wait(&self, url: &str, items: &str, count: usize) -> Next<T> {
        let mut waiting = self.waiting();
        let Some(calls) = waiting.get_mut(url) else {
            waiting.insert(url.to_owned(), VecDeque::new());
            return Next::SendBatch;
        };
        let (next, resumed) = mpsc::sync_channel(1);
        calls.push_back(Call { items: items.to_owned(), count, next });
        drop(waiting);
        let panicked = || QueueError::Unconfirmed("the thread that sent the request panicked".to_owned());
        resumed.recv().unwrap_or_else(|_| Next::Return(Err(panicked().into())))
    }

    fn waiting(&self) -> MutexGuard<'_, BTreeMap<String, VecDeque<Call<T>>>> {
        self.waiting.locked()
    }
}

/// The right to send a URL's next batch. Dropping it passes that on.
struct Turn<'a, T> {
    batcher: &'a Batcher<T>,
    url: &'a str,
}

impl<T> Turn<'_, T> {
    /// Sends this thread's items with those that wait. Returns `None` if they have to be sent again, alone.
    fn send(self, own_items: &str, own_count: usize, post: impl Fn(&str) -> Results<T>) -> Option<Results<T>> {
        let mut items = own_items.to_owned();
        let mut count = own_count;
        let mut others = Vec::new();
        while let Some(call) =
            self.take_if(|call| count + call.count <= ITEMS_MAX && items.len() + call.items.len() < BYTES_MAX)
        {
            items.extend([",", &call.items]);
            count += call.count;
            others.push(call);
        }
        let error = match post(&items) {
            Ok(results) if results.len() == count => {
                let mut results = results.into_iter();
                let own = results.by_ref().take(own_count).collect();
                for call in others {
                    let theirs = results.by_ref().take(call.count).collect();
                    call.resume(Next::Return(Ok(theirs)));
                }
                return Some(Ok(own));
            }
            Ok(results) => {
                QueueError::Unconfirmed(format!("unexpected response: {} results for {count} items", results.len()))
                    .into()
            }
            Err(error) => error,
        };
        self.fail(others, error).map(Err)
    }

    /// Returns the error if it also holds for this thread's call.
    fn fail(&self, others: Vec<Call<T>>, failed: Failed) -> Option<Failed> {
        let is_shared = others.is_empty() || !one_call_may_cause(&failed.error);
        for call in others {
            call.resume(if is_shared { Next::Return(Err(failed.clone())) } else { Next::SendAlone });
        }
        // The waiting calls may have used up their time, so each decides for itself whether to retry.
        let unsent = match &failed.error {
            QueueError::NotSent(cause) | QueueError::Unconfirmed(cause) => {
                Some(QueueError::NotSent(format!("the request ahead failed: {cause}")).into())
            }
            rejected => (rejected.is_transient() && !one_call_may_cause(rejected)).then(|| failed.clone()),
        };
        while let Some(unsent) = &unsent
            && let Some(call) = self.take_if(|_| true)
        {
            call.resume(Next::Return(Err(unsent.clone())));
        }
        is_shared.then_some(failed)
    }

    fn take_if(&self, fits: impl FnOnce(&mut Call<T>) -> bool) -> Option<Call<T>> {
        self.batcher.waiting().get_mut(self.url)?.pop_front_if(fits)
    }
}

impl<T> Drop for Turn<'_, T> {
    fn drop(&mut self) {
        let mut waiting = self.batcher.waiting();
        match waiting.get_mut(self.url).and_then(VecDeque::pop_front) {
            Some(call) => call.resume(Next::SendBatch),
            None => drop(waiting.remove(self.url)),
        }
    }
}

fn one_call_may_cause(error: &QueueError) -> bool {
    let QueueError::Rejected(problem) = error else { return false };
    matches!(problem.status, 400 | 413 | 422)
        || matches!(problem.code.as_str(), "plan_limit" | "queue_full" | "conflict")
}

#[cfg(test)]
mod tests {
    use super::super::error::Problem;
    use super::*;
    use std::thread;

    type Results<T> = Result<Vec<T>, QueueError>;

    /// Echoes the items, unless one names a failure.
    fn respond(items: &str) -> Results<String> {
        assert!(!items.contains("panic"));
        if items.contains("invalid") {
            return Err(QueueError::Rejected(Problem { status: 400, code: String::new(), detail: items.to_owned() }));
        }
        if items.contains("lost") {
            return Err(QueueError::Unconfirmed(String::new()));
        }
        Ok(items.split(',').filter(|item| *item != "skipped").map(str::to_owned).collect())
    }

    /// Makes the other calls during the first one's request. Returns the requests, and the results of the calls that end.
    fn overlap(calls: &[&str]) -> (Vec<String>, Vec<Results<String>>) {
        let batcher = Batcher::default();
        let requests = Mutex::new(Vec::new());
        let server = std::sync::RwLock::new(());
        let post = |items: &str| {
            requests.lock().unwrap().push(items.to_owned());
            drop(server.read());
            Ok(respond(items)?)
        };
        let results = thread::scope(|scope| {
            let paused = server.write();
            let mut threads = Vec::new();
            for (index, call) in calls.iter().enumerate() {
                threads.push(
                    scope.spawn(|| batcher.submit("url", &Vec::from_iter(call.split(',').map(str::to_owned)), post)),
                );
                while requests.lock().unwrap().is_empty() || batcher.waiting()["url"].len() < index {
                    thread::yield_now();
                }
            }
            drop(paused);
            threads.into_iter().filter_map(|thread| Some(thread.join().ok()?.map_err(|failed| failed.error))).collect()
        });
        assert!(batcher.waiting().is_empty());
        (requests.into_inner().unwrap(), results)
    }

    #[test]
    fn waiting_calls_share_a_request_and_get_their_own_results() {
        let calls = ["a", "b,c", "d", "e,f"];
        let (requests, results) = overlap(&calls);
        assert_eq!(requests, ["a", "b,c,d,e,f"]);
        assert_eq!(results, calls.map(respond));
    }

    #[test]
    fn a_call_is_never_split_to_fill_a_request() {
        let many = ["x"; 60].join(",");
        assert_eq!(overlap(&["a", &many, &many, "b"]).0, ["a", &many, &format!("{many},b")]);
        let long = "x".repeat(30_000);
        let (requests, _) = overlap(&[long.as_str(); 19]);
        assert_eq!(Vec::from_iter(requests.iter().map(|items| items.split(',').count())), [1, 16, 2]);
    }

    #[test]
    fn an_invalid_call_fails_alone() {
        let calls = ["a", "b", "c,invalid", "d"];
        assert_eq!(overlap(&calls).1, calls.map(respond));
    }

    #[test]
    fn a_batch_with_an_unknown_outcome_is_not_sent_again() {
        for failure in ["lost", "skipped", "panic"] {
            let (requests, results) = overlap(&["a", failure, "b"]);
            assert_eq!(requests.len(), 2);
            assert!(matches!(results.last(), Some(Err(QueueError::Unconfirmed(_)))), "{results:?}");
        }
    }

    #[test]
    fn calls_behind_a_lost_request_are_not_sent() {
        let (requests, results) = overlap(&["lost", "a", "b"]);
        assert_eq!(requests, ["lost"]);
        assert!(matches!(results[1..], [Err(QueueError::NotSent(_)), Err(QueueError::NotSent(_))]), "{results:?}");
    }
}
