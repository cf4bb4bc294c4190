//! A subscription's *links*: the streams that it follows, and how far each is acknowledged.

use crate::tail::{Position, Tail};
use highwater_base::Offset;
use serde::{Deserialize, Serialize};

/// The most streams of one subscription.
pub const LINKS_MAX: usize = 50_000;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Link {
    pub explicit: bool,
    pub group: u32,
    /// Observations come from several nodes, so older ones may arrive later.
    seen: Position,
    pub tail: Option<Tail>,
    pub acked: Offset,
    /// The last wake (notification to the subscriber) that listed this data: its generation, and the end that it gave.
    pub offered: Option<(u64, Offset)>,
}

/// A subscription's progress in one stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cursor {
    /// The stream.
    pub path: String,
    /// Whether it was linked by name.
    pub explicit: bool,
    /// The next read begins here.
    pub acked: Offset,
    /// The stream's end.
    pub tail: Offset,
}

impl Link {
    /// A link with nothing pending.
    pub fn at_tail(group: u32, seen: Position, tail: Option<Tail>) -> Self {
        Self { explicit: false, group, seen, tail, acked: tail.unwrap_or_default().next, offered: None }
    }

    pub fn end(&self) -> Offset {
        self.tail.unwrap_or_default().next
    }

    pub fn is_pending(&self) -> bool {
        self.acked < self.end()
    }

    pub fn cursor(&self, path: &str, tail: Offset) -> Cursor {
        Cursor { path: path.to_owned(), explicit: self.explicit, acked: self.acked, tail }
    }

    /// The unacknowledged bytes that the stream no longer has.
    pub fn dropped_bytes(&self, tail: Tail) -> u64 {
        if self.tail.is_some_and(|known| known.object == tail.object) {
            tail.retained.0.saturating_sub(self.acked.0)
        } else {
            0
        }
    }

    /// Moves the cursor to the oldest data that is left.
    pub fn skip(&mut self, position: Position, tail: Tail) {
        self.observe(position, Some(tail));
        self.acked = self.acked.max(self.tail.unwrap_or_default().retained);
    }

    /// Rewinds the cursor where the data was replaced, and then ignores acks until the new data has been offered.
    pub fn observe(&mut self, position: Position, tail: Option<Tail>) {
        if position < self.seen {
            return;
        }
        let (old, new) = (self.tail.unwrap_or_default(), tail.unwrap_or_default());
        let kept = new.restored.filter(|_| new.restored != old.restored).map_or(new.next, |(_, end)| end);
        if new.object != old.object {
            (self.acked, self.offered) = (new.retained, None);
        } else if kept < old.next {
            (self.acked, self.offered) = (self.acked.min(kept), None);
        }
        (self.seen, self.tail) = (position, tail);
    }
}
