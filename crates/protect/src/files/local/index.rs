//! Remembers which local files are known to be stored, so that a restart reads none of them. It is only a cache.

use super::plan::WRITEBACK_MS;
use crate::files::entry::{Entry, Hash, Stamp, hash};
use crate::files::format::put_entry;
use crate::files::name::Name;
use highwater_base::codec::Writer;
use std::collections::{HashMap, HashSet};

/// Is hashed into the checksum, so that an index of another version is ignored.
const VERSION: &[u8] = b"highwater index 1";

#[derive(Debug, Default)]
pub(crate) struct Index {
    /// The hash of each path's entry, by that of its name and its stamp.
    entries: HashMap<Hash, Hash>,
    trusted_until_ms: u64,
}

/// Without the device, whose number can change at a boot.
fn key(name: &Name, stamp: &Stamp) -> Hash {
    let mut writer = Writer::new();
    writer
        .u64(stamp.inode)
        .u64(stamp.bytes)
        .u64(stamp.modified_ns.cast_unsigned())
        .u64(stamp.changed_ns.cast_unsigned());
    writer.raw(name.bytes());
    hash(&writer.into_vec())
}

fn value(entry: &Entry) -> Hash {
    let mut writer = Writer::new();
    put_entry(&mut writer, entry);
    hash(&writer.into_vec())
}

fn checksum(body: &[u8]) -> Hash {
    hash(&[VERSION, &hash(body)].concat())
}

impl Index {
    pub fn encode<'a>(boot: &str, now_ms: u64, files: impl Iterator<Item = (&'a Name, Stamp, &'a Entry)>) -> Vec<u8> {
        let mut bytes = [hash(boot.as_bytes()), u128::from(now_ms).to_le_bytes()].concat();
        for (name, stamp, entry) in files {
            bytes.extend([key(name, &stamp), value(entry)].as_flattened());
        }
        bytes.extend(checksum(&bytes));
        bytes
    }

    pub fn of<'a>(files: impl Iterator<Item = (&'a Name, Stamp, &'a Entry)>) -> Self {
        let entries = files.map(|(name, stamp, entry)| (key(name, &stamp), value(entry))).collect();
        Self { entries, trusted_until_ms: u64::MAX }
    }

    /// A damaged index is an empty one.
    pub fn decode(bytes: &[u8], boot: &str) -> Self {
        let intact = bytes.split_last_chunk().filter(|(body, stored)| checksum(body) == **stored);
        let Some([saved_in_boot, saved_ms, pairs @ ..]) = intact.map(|(body, _)| body.as_chunks().0) else {
            return Self::default();
        };
        let written_back_ms = (u128::from_le_bytes(*saved_ms) as u64).saturating_sub(WRITEBACK_MS);
        Self {
            entries: pairs.as_chunks().0.iter().map(|[key, value]| (*key, *value)).collect(),
            trusted_until_ms: if *saved_in_boot == hash(boot.as_bytes()) { u64::MAX } else { written_back_ms },
        }
    }

    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Whether some path had one of these entries.
    pub fn has_any<'a>(&self, entries: impl Iterator<Item = &'a Entry>) -> bool {
        let values = HashSet::<_>::from_iter(entries.map(value));
        self.entries.values().any(|value| values.contains(value))
    }

    fn get(&self, name: &Name, stamp: &Stamp) -> Option<&Hash> {
        self.entries.get(&key(name, stamp)).filter(|_| stamp.changed_ms() <= self.trusted_until_ms)
    }

    pub fn is_unchanged(&self, name: &Name, stamp: &Stamp) -> bool {
        self.get(name, stamp).is_some()
    }

    pub fn holds(&self, name: &Name, stamp: &Stamp, entry: &Entry) -> bool {
        self.get(name, stamp) == Some(&value(entry))
    }
}
