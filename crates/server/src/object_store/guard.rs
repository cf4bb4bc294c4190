//! Keeps a rehearsal from changing any object store. It may read the files that its directory has offloaded.

use bytes::Bytes;
use highwater_node::data_dir::rehearsal;
use highwater_store::cold::ChunkSource;
use highwater_store::{ColdError, ColdTier};
use std::sync::Arc;

pub(super) struct Guarded(pub Arc<dyn ColdTier>);

fn check() -> Result<(), ColdError> {
    rehearsal::check().map_err(|error| ColdError::Unreachable(error.to_string()))
}

impl ColdTier for Guarded {
    fn put(&self, name: &str, bytes: u64, next_chunk: ChunkSource<'_>) -> Result<(), ColdError> {
        check()?;
        self.0.put(name, bytes, next_chunk)
    }

    fn read(&self, name: &str, offset: u64, length: u64) -> Result<Bytes, ColdError> {
        self.0.read(name, offset, length)
    }

    fn delete(&self, name: &str) -> Result<(), ColdError> {
        check()?;
        self.0.delete(name)
    }

    fn list(&self, folder: &str) -> Result<Vec<(String, u64)>, ColdError> {
        self.0.list(folder)
    }

    fn can_hang(&self) -> bool {
        self.0.can_hang()
    }

    fn place(&self) -> String {
        self.0.place()
    }
}
