//! Readers that wait at the tail of a stream.

use crate::api::ReadRequest;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A reader that waits for data. Its request has a fixed incarnation ID and offset.
#[derive(Debug)]
pub(super) struct Waiter<T> {
    pub token: T,
    pub request: ReadRequest,
    /// The monotonic time in milliseconds at which it times out.
    pub deadline: u64,
}

/// The waiting readers of one group, by stream and by deadline.
///
/// Invariant: each waiter's number is in `by_path` under its path and in `by_deadline` with its deadline.
#[derive(Debug)]
pub(super) struct Waiters<T> {
    next: u64,
    waiters: BTreeMap<u64, (Arc<str>, Waiter<T>)>,
    by_path: BTreeMap<Arc<str>, BTreeSet<u64>>,
    by_deadline: BTreeSet<(u64, u64)>,
}

impl<T> Waiters<T> {
    pub fn new() -> Self {
        Self { next: 0, waiters: BTreeMap::new(), by_path: BTreeMap::new(), by_deadline: BTreeSet::new() }
    }

    pub fn len(&self) -> usize {
        self.waiters.len()
    }

    pub fn add(&mut self, waiter: Waiter<T>) {
        let number = self.next;
        self.next += 1;
        let path = match self.by_path.get_key_value(waiter.request.path.as_str()) {
            Some((path, _)) => Arc::clone(path),
            None => Arc::from(waiter.request.path.as_str()),
        };
        self.by_path.entry(Arc::clone(&path)).or_default().insert(number);
        self.by_deadline.insert((waiter.deadline, number));
        self.waiters.insert(number, (path, waiter));
    }

    /// Whether any reader waits on a stream.
    pub fn any(&self, path: &str) -> bool {
        self.by_path.contains_key(path)
    }

    /// Removes and returns a stream's waiters, in arrival order.
    pub fn take_path(&mut self, path: &str) -> Vec<Waiter<T>> {
        let numbers = self.by_path.remove(path).unwrap_or_default();
        let mut waiters = Vec::with_capacity(numbers.len());
        for number in numbers {
            if let Some(waiter) = self.remove(number) {
                waiters.push(waiter);
            }
        }
        waiters
    }

    /// Removes and returns the waiters whose deadline has passed.
    pub fn take_due(&mut self, monotonic: u64) -> Vec<Waiter<T>> {
        let mut due = Vec::new();
        while let Some(&(deadline, number)) = self.by_deadline.first() {
            if deadline > monotonic {
                break;
            }
            if let Some(waiter) = self.remove(number) {
                due.push(waiter);
            }
        }
        due
    }

    /// Removes and returns all waiters.
    pub fn take_all(&mut self) -> Vec<Waiter<T>> {
        self.take_due(u64::MAX)
    }

    /// Drops the waiters for which `gone` is true.
    pub fn drop_where(&mut self, gone: impl Fn(&T) -> bool) {
        let numbers: Vec<u64> = self.waiters.iter().filter(|(_, (_, w))| gone(&w.token)).map(|(n, _)| *n).collect();
        for number in numbers {
            self.remove(number);
        }
    }

    /// The next deadline.
    pub fn deadline(&self) -> Option<u64> {
        self.by_deadline.first().map(|(deadline, _)| *deadline)
    }

    fn remove(&mut self, number: u64) -> Option<Waiter<T>> {
        let (path, waiter) = self.waiters.remove(&number)?;
        self.by_deadline.remove(&(waiter.deadline, number));
        if let Some(numbers) = self.by_path.get_mut(&path) {
            numbers.remove(&number);
            if numbers.is_empty() {
                self.by_path.remove(&path);
            }
        }
        Some(waiter)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use highwater_stream::ReadFrom;

    fn waiter(token: u64, path: &str, deadline: u64) -> Waiter<u64> {
        let request = ReadRequest {
            path: path.to_owned(),
            incarnation: None,
            from: ReadFrom::Now,
            length_max: 1,
            leader: false,
            wait_ms: Some(1),
        };
        Waiter { token, request, deadline }
    }

    fn tokens(waiters: &[Waiter<u64>]) -> Vec<u64> {
        waiters.iter().map(|w| w.token).collect()
    }

    #[test]
    fn waiter_is_removed_exactly_once() {
        let mut waiters = Waiters::new();
        for (token, path, deadline) in [(1, "a", 30), (2, "b", 10), (3, "a", 20), (4, "a", 40)] {
            waiters.add(waiter(token, path, deadline));
        }
        assert_eq!(waiters.deadline(), Some(10));
        assert_eq!(tokens(&waiters.take_due(20)), [2, 3]);
        assert_eq!(tokens(&waiters.take_path("a")), [1, 4]);
        assert_eq!((waiters.len(), waiters.deadline()), (0, None));
        assert!(waiters.by_path.is_empty(), "a path without waiters keeps no memory");
        assert!(waiters.take_path("a").is_empty());
    }

    #[test]
    fn abandoned_waiter_frees_its_slot() {
        let mut waiters = Waiters::new();
        for token in 0..4 {
            waiters.add(waiter(token, "a", 10));
        }
        waiters.drop_where(|token| token % 2 == 0);
        assert_eq!(tokens(&waiters.take_all()), [1, 3]);
    }
}
