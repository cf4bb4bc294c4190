//! A sparse index of the retained firehose events.
//!
//! Events are stored consecutively in one store object. An index point every few events lets a reader start near any
//! sequence number.

use crate::record::Event;
use crate::sequence::Seq;
use crate::time::Micros;
use highwater_base::codec::{DecodeError, Reader, Writer};
use std::collections::VecDeque;

/// The most events between two index points.
const POINT_EVENTS_MAX: u64 = 256;
/// The most bytes between two index points, apart from one event.
const POINT_BYTES_MAX: u64 = 256 << 10;

/// An index point: the location of one event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Point {
    /// Its sequence number.
    pub seq: Seq,
    /// Its timestamp.
    pub at: Micros,
    /// Its byte offset in the object.
    pub offset: u64,
    /// The number of events ever written before it.
    pub ordinal: u64,
}

/// The index of retained events.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Events {
    /// The first point is the oldest retained event.
    points: VecDeque<Point>,
    /// The byte offset of the next event.
    pub end: u64,
    /// The latest sequence number.
    pub newest: Option<Seq>,
    /// The number of events ever written.
    pub count: u64,
}

impl Events {
    /// Records an event and returns its offset.
    pub fn push(&mut self, event: &Event) -> u64 {
        let (offset, ordinal) = (self.end, self.count);
        let due = self
            .points
            .back()
            .is_none_or(|last| ordinal - last.ordinal >= POINT_EVENTS_MAX || offset - last.offset >= POINT_BYTES_MAX);
        if due {
            self.points.push_back(Point { seq: event.seq, at: event.at, offset, ordinal });
        }
        self.end += u64::from(event.place.end - event.place.start);
        self.newest = Some(event.seq);
        self.count += 1;
        offset
    }

    /// The oldest retained event.
    #[must_use]
    pub fn oldest(&self) -> Option<Point> {
        self.points.front().copied()
    }

    /// Returns a point from which a scan finds every retained event after `seq`.
    #[must_use]
    pub fn start_after(&self, seq: u64) -> Option<Point> {
        let next = self.points.partition_point(|point| point.seq.0 <= seq);
        self.points.get(next.saturating_sub(1)).copied()
    }

    /// Returns the last point at or before `ordinal`, or `None` if that event has expired.
    #[must_use]
    pub fn start_at(&self, ordinal: u64) -> Option<Point> {
        let next = self.points.partition_point(|point| point.ordinal <= ordinal);
        self.points.get(next.checked_sub(1)?).copied()
    }

    /// Estimates the retained events after `time`. It is too high by at most the events between two index points.
    pub(crate) fn count_after(&self, time: Micros) -> u64 {
        let start = self.points.iter().rfind(|point| point.at <= time).or(self.points.front());
        start.map_or(0, |point| self.count - point.ordinal)
    }

    /// Expires events, one index point at a time, that are older than `before` or exceed `bytes_max`. Events from
    /// `keep_from` on are kept regardless. Returns the new start offset, if it moved.
    pub fn expire(&mut self, before: Micros, bytes_max: u64, keep_from: Option<Micros>) -> Option<u64> {
        let mut moved = None;
        while let (Some(first), Some(second)) = (self.points.front().copied(), self.points.get(1).copied()) {
            let old = second.at <= before || self.end - first.offset > bytes_max;
            if !old || keep_from.is_some_and(|from| second.at > from) {
                break;
            }
            self.points.pop_front();
            moved = Some(second.offset);
        }
        moved
    }

    pub(crate) fn encode(&self, out: &mut Writer) {
        out.u64(self.end).u64(self.count).option(self.newest, |out, seq| {
            out.u64(seq.0);
        });
        out.u32(self.points.len() as u32);
        for point in &self.points {
            out.u64(point.seq.0).u64(point.at.0).u64(point.offset).u64(point.ordinal);
        }
    }

    pub(crate) fn decode(input: &mut Reader) -> Result<Self, DecodeError> {
        let (end, count) = (input.u64()?, input.u64()?);
        let newest = input.option(Reader::u64)?.map(Seq);
        let mut points: VecDeque<Point> = VecDeque::new();
        for _ in 0..input.u32()? {
            let (seq, at) = (Seq(input.u64()?), Micros(input.u64()?));
            let point = Point { seq, at, offset: input.u64()?, ordinal: input.u64()? };
            let is_ordered = points
                .back()
                .is_none_or(|last| last.seq < point.seq && last.offset < point.offset && last.ordinal < point.ordinal);
            if !is_ordered || Some(point.seq) > newest || point.offset >= end || point.ordinal >= count {
                return Err(DecodeError::Invalid("point of the events"));
            }
            points.push_back(point);
        }
        if points.is_empty() != newest.is_none() {
            return Err(DecodeError::Invalid("points of the events"));
        }
        Ok(Self { points, end, newest, count })
    }
}
