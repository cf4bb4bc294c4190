//! A group's change feed: the streams that changed recently. Kept in memory only, and only while subscriptions poll it.

use highwater_stream::tail::{Change, INTERNAL, Position, Tail};
use std::cell::Cell;
use std::collections::BTreeMap;

/// Limit on recorded streams: about half a megabyte with typical paths. A reader that falls further behind scans the
/// group.
const PATHS_MAX: usize = 4_096;

/// Ticks without a reader after which recording stops: one minute.
const IDLE_TICKS: u32 = 600;

/// A group's position, and what changed up to it; `None` if that is no longer known.
pub type Changes = (Position, Option<Vec<Change>>);

#[derive(Default)]
pub(super) struct Feed {
    /// Every change after this position is recorded.
    from: Cell<Option<Position>>,
    idle_ticks: Cell<u32>,
    latest: BTreeMap<String, (Position, Option<Tail>)>,
}

impl Feed {
    pub fn is_on(&self) -> bool {
        self.from.get().is_some()
    }

    pub fn record(&mut self, position: Position, path: &str, tail: Option<Tail>) {
        if let Some(known) = self.latest.get_mut(path) {
            *known = (position, tail);
        } else if !path.starts_with(INTERNAL) {
            self.latest.insert(path.to_owned(), (position, tail));
        }
        if self.latest.len() > PATHS_MAX {
            let mut positions = Vec::from_iter(self.latest.values().map(|(position, _)| *position));
            let median = *positions.select_nth_unstable(PATHS_MAX / 2).1;
            self.latest.retain(|_, (position, _)| *position > median);
            self.from.set(Some(median));
        }
    }

    pub fn read(&self, now: Position, since: Option<Position>) -> Option<Vec<Change>> {
        let from = self.from.get().unwrap_or(now);
        self.from.set(Some(from));
        self.idle_ticks.set(0);
        let since = since.filter(|since| *since >= from && since.history == now.history)?;
        let changed = self.latest.iter().take_while(|_| since < now).filter(|(_, (position, _))| *position > since);
        Some(changed.map(|(path, (_, tail))| (path.clone(), *tail)).collect())
    }

    pub fn tick(&mut self) {
        *self.idle_ticks.get_mut() += 1;
        if self.idle_ticks.get() > IDLE_TICKS {
            *self = Self::default();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reader_gets_every_change_or_must_rescan() {
        let (mut feed, at) = (Feed::default(), |index| Position { history: 0, index });
        assert_eq!(feed.read(at(5), Some(at(4))), None);
        (6..=10_000).for_each(|index| feed.record(at(index), &index.to_string(), None));
        let count = |feed: &Feed, since| feed.read(at(10_000), Some(at(since))).map(|changes| changes.len() as u64);
        assert_eq!((count(&feed, 5), count(&feed, 8_000)), (None, Some(2_000)));
        assert!((0..10_000).step_by(97).all(|since| count(&feed, since).is_none_or(|count| count == 10_000 - since)));
        (0..=IDLE_TICKS).for_each(|_| feed.tick());
        assert_eq!((feed.is_on(), count(&feed, 9_999)), (false, None));
    }
}
