//! A simulated object store, which all nodes of a cluster share.

use bytes::Bytes;
use highwater_base::Lock as _;
use highwater_base::Random as _;
use highwater_base::random::SplitMix;
use highwater_store::cold::ChunkSource;
use highwater_store::{ColdError, ColdTier};
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Condition {
    Working,
    Down,
    /// One call in five times out. A write that times out still takes effect.
    Slow,
}

pub(super) struct Contents {
    pub objects: BTreeMap<String, Vec<u8>>,
    pub condition: Condition,
    random: SplitMix,
}

pub(super) struct ObjectStore(Mutex<Contents>);

impl ObjectStore {
    pub fn new(seed: u64) -> Self {
        let random = SplitMix::new(seed);
        Self(Mutex::new(Contents { objects: BTreeMap::new(), condition: Condition::Working, random }))
    }

    pub fn lock(&self) -> MutexGuard<'_, Contents> {
        self.0.locked()
    }

    fn call<R>(&self, effect: impl FnOnce(&mut BTreeMap<String, Vec<u8>>) -> R) -> Result<R, ColdError> {
        let mut contents = self.lock();
        if contents.condition == Condition::Down {
            return Err(ColdError::Unreachable("connection refused".to_owned()));
        }
        let result = effect(&mut contents.objects);
        if contents.condition == Condition::Slow && contents.random.below(5) == 0 {
            return Err(ColdError::Unreachable("timed out".to_owned()));
        }
        Ok(result)
    }
}

impl ColdTier for ObjectStore {
    fn put(&self, name: &str, _bytes: u64, next_chunk: ChunkSource<'_>) -> Result<(), ColdError> {
        let mut object = Vec::new();
        loop {
            let chunk = next_chunk().map_err(|error| ColdError::Source(error.to_string()))?;
            if chunk.is_empty() {
                return self.call(|objects| drop(objects.insert(name.to_owned(), object)));
            }
            object.extend_from_slice(&chunk);
        }
    }

    fn read(&self, name: &str, offset: u64, length: u64) -> Result<Bytes, ColdError> {
        self.call(|objects| {
            let rest = objects.get(name).ok_or(ColdError::Missing)?.get(offset as usize..).unwrap_or_default();
            Ok(Bytes::copy_from_slice(&rest[..rest.len().min(length as usize)]))
        })?
    }

    fn delete(&self, name: &str) -> Result<(), ColdError> {
        self.call(|objects| drop(objects.remove(name)))
    }

    fn place(&self) -> String {
        "sim://objects".to_owned()
    }
}
