//! A bounded buffer of encoded events, shared by one stream's SSE clients.
//!
//! It starts at its first reader's position. It counts the readers at each event, and drops an event once none needs
//! it. A reader that lags too far loses its position, and reads on its own until it catches up.

use super::encode::{Encoder, add_id, control};
use bytes::Bytes;
use highwater_base::{Incarnation, Offset};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::task::Waker;

/// The size limit: two of the largest chunks, one being sent and one being encoded. A slower reader makes its own,
/// larger reads.
const BYTES_MAX: usize = 2 << 20;

/// The limit on buffered events. Small events can arrive faster than readers need them individually.
const EVENTS_MAX: usize = 64;

/// One read of the stream, encoded for all readers at its start.
#[derive(Debug)]
pub(crate) struct Event {
    /// Where its bytes begin.
    pub start: Offset,
    /// The encoder's state before the event.
    pub before: Encoder,
    /// Where they end.
    pub next: Offset,
    /// The encoder's state after the event.
    pub after: Encoder,
    /// The data event, if any, followed by the control event. Empty if there is nothing to send.
    pub bytes: Bytes,
    /// The length of the data event.
    pub data: usize,
    /// The cursor that the control event states.
    pub cursor: u64,
    /// Whether `next` is the stream's end.
    pub up_to_date: bool,
    /// Whether that end is final, because the stream is closed.
    pub closed: bool,
}

impl Event {
    /// The control event for a reader that already has a greater cursor.
    pub(crate) fn control(&self, incarnation: Incarnation, cursor: u64) -> Bytes {
        let mut own = Vec::new();
        let id = self.after.position(incarnation, self.next, self.closed);
        control(id.next, (!self.closed).then_some(cursor), self.up_to_date, self.closed, &mut own);
        add_id(id, &mut own);
        own.into()
    }
}

/// A reader's position in the buffer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Position {
    /// Before the event with this number.
    Before(u64),
    /// Past the buffer's end, because its own read saw more.
    Ahead,
}

/// The result of taking the next event.
#[derive(Debug)]
pub(crate) enum NextEvent {
    /// The event. The reader has moved past it.
    Event(Arc<Event>),
    /// Nothing yet.
    Nothing,
    /// The reader's next event has been dropped.
    Lost,
}

struct Entry {
    event: Arc<Event>,
    /// The number of readers for which this is the next event.
    readers: usize,
}

/// One stream's events, from its slowest reader to its end.
pub(crate) struct EventBuffer {
    /// The number of the first event in `events`.
    first: u64,
    events: VecDeque<Entry>,
    bytes: usize,
    /// Readers that have taken every event.
    at_end: usize,
    /// Readers past the buffer's end.
    ahead: usize,
    /// The offset and encoder state at which the next event begins.
    end: Offset,
    state: Encoder,
    /// Nothing will be added.
    ended: bool,
    /// Wakers by reader ID.
    wakers: BTreeMap<u64, Waker>,
}

impl EventBuffer {
    /// Creates a buffer that starts at `end` with this encoder state.
    pub(crate) fn new(end: Offset, state: Encoder) -> Self {
        let (events, wakers) = (VecDeque::new(), BTreeMap::new());
        Self { first: 0, events, bytes: 0, at_end: 0, ahead: 0, end, state, ended: false, wakers }
    }

    /// Whether any reader is waiting for new events.
    pub(crate) fn has_waiting_readers(&self) -> bool {
        self.at_end + self.ahead > 0
    }

    /// Whether nothing will be added.
    pub(crate) fn has_ended(&self) -> bool {
        self.ended
    }

    /// Registers a reader at this offset and encoder state. Returns `None` if it must read on its own.
    pub(crate) fn register(&mut self, position: Offset, state: &Encoder) -> Option<Position> {
        if position > self.end {
            self.ahead += 1;
            return Some(Position::Ahead);
        }
        if position == self.end {
            let same = *state == self.state;
            self.at_end += usize::from(same);
            return same.then(|| Position::Before(self.first + self.events.len() as u64));
        }
        let fits = |entry: &Entry| entry.event.start == position && entry.event.before == *state;
        let at = self.events.iter().position(fits)?;
        self.events[at].readers += 1;
        Some(Position::Before(self.first + at as u64))
    }

    /// Whether the buffer has reached `position`, so that a reader that was ahead can join.
    pub(crate) fn has_reached(&self, position: Offset) -> bool {
        self.end >= position
    }

    /// Unregisters a reader.
    pub(crate) fn leave(&mut self, position: Position) {
        let number = match position {
            Position::Ahead => {
                self.ahead -= 1;
                return;
            }
            Position::Before(number) => number,
        };
        // Readers that lost their position are no longer counted.
        let Some(at) = number.checked_sub(self.first) else { return };
        match usize::try_from(at).ok().and_then(|at| self.events.get_mut(at)) {
            Some(entry) => entry.readers -= 1,
            None => self.at_end -= 1,
        }
        self.trim();
    }

    /// Takes the event with this number for a reader positioned before it.
    pub(crate) fn take(&mut self, number: u64) -> NextEvent {
        let Some(at) = number.checked_sub(self.first).and_then(|at| usize::try_from(at).ok()) else {
            return NextEvent::Lost;
        };
        let Some(entry) = self.events.get_mut(at) else { return NextEvent::Nothing };
        entry.readers -= 1;
        let event = Arc::clone(&entry.event);
        match self.events.get_mut(at + 1) {
            Some(next) => next.readers += 1,
            None => self.at_end += 1,
        }
        self.trim();
        NextEvent::Event(event)
    }

    /// Appends an event and returns the wakers to call.
    pub(crate) fn push(&mut self, event: Event) -> BTreeMap<u64, Waker> {
        self.end = event.next;
        self.state = event.after.clone();
        self.bytes += event.bytes.len();
        self.events.push_back(Entry { event: Arc::new(event), readers: std::mem::take(&mut self.at_end) });
        self.trim();
        std::mem::take(&mut self.wakers)
    }

    /// Closes the buffer and returns the wakers to call.
    pub(crate) fn end(&mut self) -> BTreeMap<u64, Waker> {
        self.ended = true;
        std::mem::take(&mut self.wakers)
    }

    /// Remembers to wake a reader at the next change.
    pub(crate) fn wait(&mut self, reader: u64, waker: &Waker) {
        match self.wakers.get_mut(&reader) {
            Some(known) => known.clone_from(waker),
            None => {
                self.wakers.insert(reader, waker.clone());
            }
        }
    }

    /// Removes a reader's waker.
    pub(crate) fn forget(&mut self, reader: u64) {
        self.wakers.remove(&reader);
    }

    /// Drops events that every reader has taken, and those over the limits. The latest stays, because its readers have
    /// only just been woken.
    fn trim(&mut self) {
        while let Some(front) = self.events.front() {
            let over = self.events.len() > 1 && (self.bytes > BYTES_MAX || self.events.len() > EVENTS_MAX);
            if front.readers > 0 && !over {
                break;
            }
            self.bytes -= front.event.bytes.len();
            self.first += 1;
            self.events.pop_front();
        }
    }
}

#[cfg(test)]
mod tests;
