//! Counts streams and bytes per bucket (the first segment of a stream's path), for quotas.

use std::collections::BTreeMap;

/// The total usage of one bucket's streams.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage {
    /// Streams.
    pub streams: u64,
    /// Retained bytes, snapshots and staged parts.
    pub bytes: u64,
}

/// The bucket of a stream: the first of two or more segments of its path; empty for a path of one.
#[must_use]
pub fn bucket_of(path: &str) -> &str {
    path.split_once('/').map_or("", |(bucket, _)| bucket)
}

/// The usage of every non-empty bucket, updated incrementally.
#[derive(Debug, Clone, Default)]
pub(crate) struct Usages(BTreeMap<Box<str>, Usage>);

impl Usages {
    pub fn of(&self, bucket: &str) -> Usage {
        self.0.get(bucket).copied().unwrap_or_default()
    }

    pub fn iter(&self) -> impl Iterator<Item = (&str, Usage)> {
        self.0.iter().map(|(bucket, usage)| (bucket.as_ref(), *usage))
    }

    /// Records a change in a stream's size. `None` means that the stream does not exist.
    pub fn change(&mut self, path: &str, before: Option<u64>, after: Option<u64>) {
        if before == after {
            return;
        }
        let bucket = bucket_of(path);
        let usage = match self.0.get_mut(bucket) {
            Some(usage) => usage,
            None => self.0.entry(bucket.into()).or_default(),
        };
        usage.streams = usage.streams + u64::from(after.is_some()) - u64::from(before.is_some());
        usage.bytes = usage.bytes + after.unwrap_or(0) - before.unwrap_or(0);
        if *usage == Usage::default() {
            self.0.remove(bucket);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bucket_is_the_first_path_segment() {
        assert_eq!(["a/b/c", "a/b", "a", "/x"].map(bucket_of), ["a", "a", "", ""]);
    }

    #[test]
    fn empty_bucket_is_dropped() {
        let mut usages = Usages::default();
        usages.change("a/b", None, Some(5));
        usages.change("a/c", None, Some(0));
        usages.change("a/b", Some(5), Some(7));
        assert_eq!(usages.iter().collect::<Vec<_>>(), [("a", Usage { streams: 2, bytes: 7 })]);
        usages.change("a/b", Some(7), None);
        usages.change("a/c", Some(0), None);
        assert_eq!((usages.of("a"), usages.iter().count()), (Usage::default(), 0));
    }
}
