//! The state that all streams of a Raft group share: the count of restores, when the current leader took over, and the
//! latest outage.
//!
//! A *history event*, such as a restore from a backup, starts a new *history*. Every stream then gets a new incarnation
//! ID, so that clients notice that its contents may have changed.

use crate::outage::Outage;
use bytes::Bytes;
use highwater_base::codec::{DecodeError, Reader, Writer};
use highwater_base::{Incarnation, Millis};

/// The Raft group's state that belongs to no single stream.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Group {
    /// The number of history events, such as restores.
    pub events: u64,
    /// The nonce of the latest history event, if there is one.
    pub nonce: u64,
    /// When the current leader took over. A leader change restarts every sliding TTL (idle timeout) from this time.
    pub lead: Millis,
    /// The time of the latest heartbeat; 0 before the first.
    pub heartbeat: Millis,
    pub outage: Outage,
}

/// The encoding until the first heartbeat, which earlier releases can read.
const VERSION_1: u16 = 1;
const VERSION_2: u16 = 2;

impl Group {
    pub fn encode(&self) -> Bytes {
        let mut w = Writer::new();
        let version = if self.heartbeat == Millis(0) { VERSION_1 } else { VERSION_2 };
        w.u16(version).u64(self.events).u64(self.nonce).u64(self.lead.0);
        if version == VERSION_2 {
            w.u64(self.heartbeat.0).u64(self.outage.start.0).u64(self.outage.end.0).u64(self.outage.length_ms);
        }
        w.into_vec().into()
    }

    /// Decodes the state. An empty record gives the initial state.
    pub fn decode(record: Bytes) -> Result<Self, DecodeError> {
        if record.is_empty() {
            return Ok(Self::default());
        }
        let mut r = Reader::new(record);
        let version = r.u16()?;
        if version != VERSION_1 && version != VERSION_2 {
            return Err(DecodeError::Version(version));
        }
        let mut group = Self { events: r.u64()?, nonce: r.u64()?, lead: Millis(r.u64()?), ..Self::default() };
        if version == VERSION_2 {
            group.heartbeat = Millis(r.u64()?);
            group.outage = Outage { start: Millis(r.u64()?), end: Millis(r.u64()?), length_ms: r.u64()? };
            if group.heartbeat == Millis(0) {
                return Err(DecodeError::Invalid("heartbeat"));
            }
        }
        r.finish()?;
        if group.events == 0 && group.nonce != 0 {
            return Err(DecodeError::Invalid("nonce"));
        }
        Ok(group)
    }

    /// Derives a stream's current incarnation ID from `previous`, the ID that it had before the latest history event.
    ///
    /// It is derived on demand, so a history event costs nothing per stream. The nonce distinguishes two events even if
    /// a restore undid the first.
    pub fn incarnation(&self, previous: Incarnation) -> Incarnation {
        let mut hasher = blake3::Hasher::new();
        hasher.update(&previous.get().to_le_bytes()).update(&self.nonce.to_le_bytes());
        let drawn = hasher.finalize();
        let first = drawn.as_bytes()[..8].try_into().expect("a hash has 32 bytes");
        let number = (1 << 52) | (u64::from_le_bytes(first) >> 12);
        let renewed = if number == previous.get() { number ^ 1 } else { number };
        Incarnation::new(renewed).unwrap_or(previous)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn incarnation_id(n: u64) -> Incarnation {
        Incarnation::new((1 << 52) + n).expect("a small number above 2^52 is an incarnation ID")
    }

    #[test]
    fn each_history_event_gives_distinct_incarnations() {
        let event = |nonce| Group { events: 1, nonce, ..Group::default() };
        let incarnations = |nonce| (0..100).map(move |n| event(nonce).incarnation(incarnation_id(n)));
        assert!(incarnations(7).zip(0..).all(|(renewed, n)| renewed != incarnation_id(n) && renewed.get() >= 1 << 52));
        assert!(incarnations(7).zip(incarnations(8)).all(|(one, other)| one != other));
        // This value is part of the format, because all nodes and versions must agree on it.
        assert_eq!(event(7).incarnation(incarnation_id(1)).get(), 8_363_109_058_962_727);
    }

    #[test]
    fn group_round_trips_and_rejects_invalid_state() {
        let group = Group { events: 3, nonce: 9, lead: Millis(1_700_000_000_000), ..Group::default() };
        assert_eq!(Group::decode(group.encode()), Ok(group));
        assert_eq!(Group::decode(Bytes::new()), Ok(Group::default()));
        assert_eq!(Group::decode(Group { events: 0, ..group }.encode()), Err(DecodeError::Invalid("nonce")));
        let later = Bytes::from_static(&[3, 0]);
        assert_eq!(Group::decode(later), Err(DecodeError::Version(3)));
        let record = group.encode();
        for cut in 1..record.len() {
            assert!(Group::decode(record.slice(..cut)).is_err(), "decoded although truncated at {cut}");
        }
    }
}
