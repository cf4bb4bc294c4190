//! Opens a provider's bucket, and adapts it to [`ColdTier`].

use bytes::Bytes;
use highwater_objects::Location;
use highwater_objects::cloud::{CloudStore, Failure, Options, SetupError};
use highwater_store::cold::ChunkSource;
use highwater_store::{ColdError, ColdTier};

pub(super) fn open(
    location: &Location,
    variable_prefix: &'static str,
    is_command: bool,
) -> Result<CloudStore, SetupError> {
    let print: fn(&str) = |text| eprintln!("highwater: {text}");
    let log: fn(&str) = |text| tracing::warn!(event = "bucket_setting_ignored", "{text}");
    let options = Options {
        variable_prefix,
        is_command,
        roots: highwater_client::trusted_certificates,
        read_file: |path| highwater_client::settings_file::read(path),
        warn: if is_command { print } else { log },
    };
    CloudStore::open(location, options)
}

pub(super) struct CloudTier(pub CloudStore);

fn cold_error(failure: Failure) -> ColdError {
    if failure.is_not_found() { ColdError::Missing } else { ColdError::Unreachable(failure.to_string()) }
}

impl ColdTier for CloudTier {
    fn put(&self, name: &str, _bytes: u64, next_chunk: ChunkSource<'_>) -> Result<(), ColdError> {
        let mut chunks = Vec::new();
        loop {
            let chunk = next_chunk().map_err(|error| ColdError::Source(error.to_string()))?;
            if chunk.is_empty() {
                return self.0.put(name, chunks).map_err(cold_error);
            }
            chunks.push(chunk);
        }
    }

    fn read(&self, name: &str, offset: u64, length: u64) -> Result<Bytes, ColdError> {
        self.0.read(name, offset, length).map_err(cold_error)
    }

    fn delete(&self, name: &str) -> Result<(), ColdError> {
        self.0.delete(name).map_err(cold_error)
    }

    fn list(&self, folder: &str) -> Result<Vec<(String, u64)>, ColdError> {
        self.0.list(folder).map_err(cold_error)
    }

    fn can_hang(&self) -> bool {
        false
    }

    fn place(&self) -> String {
        self.0.url().to_owned()
    }
}
