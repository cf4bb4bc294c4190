//! Loads the stream state machine from a checkpoint record by record, so that it need not all fit in memory.

use super::{Machine, Options};
use crate::history::Group;
use crate::record::{Record, name_key};
use bytes::Bytes;
use highwater_base::codec::DecodeError;

/// A machine being loaded. Consistency between records is checked with order-independent checksums.
#[derive(Debug)]
pub struct Loading {
    machine: Machine,
    key_last: Option<u64>,
    /// The highest history number of any stream.
    history: u64,
    /// Checksums of (name, stream) pairs, according to the streams and to the names.
    named: PairChecksum,
    names: PairChecksum,
    /// Checksums of (part, stream) pairs, according to the streams and to the parts.
    owned: PairChecksum,
    parts: PairChecksum,
}

/// An order-independent checksum of a set of pairs.
#[derive(Debug, Default, PartialEq, Eq)]
struct PairChecksum {
    count: u64,
    mixed: u64,
}

impl PairChecksum {
    fn add(&mut self, first: u64, second: u64) {
        self.count += 1;
        let mut mixed = first.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ second.rotate_left(32);
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        self.mixed = self.mixed.wrapping_add(mixed ^ (mixed >> 31));
    }
}

impl Loading {
    /// Starts with no records.
    #[must_use]
    pub fn new(options: Options) -> Self {
        let machine = Machine::new(options);
        let (named, names, owned, parts) = Default::default();
        Self { machine, key_last: None, history: 0, named, names, owned, parts }
    }

    /// The approximate memory used so far.
    #[must_use]
    pub fn resident_bytes(&self) -> u64 {
        self.machine.resident().bytes
    }

    /// Whether a stream is in memory.
    #[must_use]
    pub fn holds(&self, object: u64) -> bool {
        self.machine.streams.contains_key(&object)
    }

    /// Adds the next record, in key order. `keep` says whether it stays in memory.
    /// # Errors
    /// The record does not decode, or its key is repeated.
    pub fn take(&mut self, key: u64, record: Bytes, keep: bool) -> Result<(), DecodeError> {
        if self.key_last.is_some_and(|last| last >= key) {
            return Err(DecodeError::Invalid("object"));
        }
        self.key_last = Some(key);
        if !keep {
            self.machine.mark_partial();
        }
        let machine = &mut self.machine;
        match Record::decode(key, record)? {
            Record::Stream(stream) => {
                self.history = self.history.max(stream.history);
                self.named.add(name_key(&stream.path), key);
                stream.parts().for_each(|part| self.owned.add(part.object, key));
                machine.count(key, &stream);
                if keep {
                    machine.put(key, stream);
                }
            }
            Record::Part(stream) => {
                self.parts.add(key, stream);
                if keep {
                    machine.parts.insert(key, stream);
                }
            }
            Record::Name(objects) => {
                objects.iter().for_each(|object| self.names.add(key, *object));
                if keep {
                    machine.names.extend(objects.into_iter().map(|object| (key, object)));
                }
            }
        }
        Ok(())
    }

    /// Finishes loading with the group's `meta`.
    /// # Errors
    /// `meta` does not decode; names or parts disagree with the streams; two streams have one path; or a stream's
    /// history is newer than the group's.
    pub fn finish(self, meta: Bytes) -> Result<Machine, DecodeError> {
        let mut machine = self.machine;
        machine.group = Group::decode(meta)?;
        if self.history > machine.group.events {
            return Err(DecodeError::Invalid("history"));
        }
        if self.named != self.names {
            return Err(DecodeError::Invalid("name"));
        }
        if self.owned != self.parts {
            return Err(DecodeError::Invalid("part"));
        }
        // Names rarely have two streams, so comparing those in memory is cheap.
        let pairs = machine.names.iter().zip(machine.names.iter().skip(1));
        let path =
            |object: &u64| machine.streams.get(object).filter(|stream| stream.owns_path()).map(|stream| &stream.path);
        let twice = |((one, first), (other, second)): (&(u64, u64), &(u64, u64))| {
            one == other && path(first).is_some_and(|path_first| path(second) == Some(path_first))
        };
        if pairs.into_iter().any(|(first, second)| twice((first, second))) {
            return Err(DecodeError::Invalid("path"));
        }
        Ok(machine)
    }
}
