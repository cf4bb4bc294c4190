//! Records and checks which cluster owns an object store. A cluster *claims* a store by writing a marker object with
//! its cluster ID.

use crate::data_dir::small_file::{RecordError, checked, with_digest};
use bytes::Bytes;
use highwater_base::codec::Writer;
use highwater_store::cold::ChunkSource;
use highwater_store::{ColdError, ColdTier};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use thiserror::Error;

/// The name of the marker object.
pub(crate) const NAME: &str = "highwater-cluster";
const MAGIC: &[u8; 8] = b"HWBUCKET";
const VERSION: u16 = 1;
const BYTES_MAX: u64 = 4096;

/// An object store of another cluster.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error(
    "{url} is the object store of cluster {found}, but this directory belongs to cluster {ours}; give each cluster \
     its own directory or prefix"
)]
pub(crate) struct Foreign {
    pub url: String,
    pub found: String,
    pub ours: String,
}

/// Why an object store is not used.
#[derive(Debug, Error)]
pub(crate) enum ClaimError {
    #[error(transparent)]
    Foreign(#[from] Foreign),
    /// The marker object existed earlier and is now missing.
    #[error("{0} is missing its marker object {NAME}; check that the location is correct and mounted")]
    Gone(String),
    #[error("cannot read its marker object {NAME}: {0}")]
    Unreadable(RecordError),
    #[error(transparent)]
    Tier(#[from] ColdError),
}

/// The cluster ID in the marker object.
pub(crate) fn owner(tier: &dyn ColdTier) -> Result<Option<String>, ClaimError> {
    match tier.read(NAME, 0, BYTES_MAX) {
        Err(ColdError::Missing) => Ok(None),
        Err(error) => Err(error.into()),
        Ok(bytes) => decode(&bytes).map(Some).map_err(ClaimError::Unreadable),
    }
}

pub(crate) fn encode(cluster_id: &str) -> Vec<u8> {
    let mut writer = Writer::new();
    writer.raw(MAGIC).u16(VERSION).bytes(cluster_id.as_bytes());
    with_digest(writer)
}

pub(crate) fn decode(bytes: &Bytes) -> Result<String, RecordError> {
    let mut reader = checked(MAGIC, VERSION, bytes)?;
    let cluster_id = reader.string()?;
    reader.finish()?;
    Ok(cluster_id)
}

/// An object store whose owner is checked before the first write, and again whenever an object is missing. This keeps
/// an unmounted disk from being mistaken for data loss.
pub(crate) struct ClaimedTier {
    tier: Arc<dyn ColdTier>,
    cluster_id: String,
    /// Whether this cluster has ever claimed it.
    established: AtomicBool,
    /// Whether the last check found this cluster's marker.
    ours: AtomicBool,
}

impl ClaimedTier {
    pub fn new(tier: Arc<dyn ColdTier>, cluster_id: String, established: bool) -> Self {
        Self { tier, cluster_id, established: AtomicBool::new(established), ours: AtomicBool::new(false) }
    }

    /// Verifies that this cluster owns the store. Claims it if it has no marker and was never claimed before.
    pub fn claim(&self) -> Result<(), ClaimError> {
        let url = || self.tier.place();
        let mut found = owner(&*self.tier)?;
        if found.is_none() {
            if self.established.load(Ordering::Relaxed) {
                self.ours.store(false, Ordering::Relaxed);
                return Err(ClaimError::Gone(url()));
            }
            let mut record = Bytes::from(encode(&self.cluster_id));
            self.tier.put(NAME, record.len() as u64, &mut || Ok(std::mem::take(&mut record)))?;
            found = owner(&*self.tier)?;
        }
        match found {
            Some(found) if found == self.cluster_id => {
                self.established.store(true, Ordering::Relaxed);
                self.ours.store(true, Ordering::Relaxed);
                Ok(())
            }
            Some(found) => Err(Foreign { url: url(), found, ours: self.cluster_id.clone() }.into()),
            None => Err(ClaimError::Tier(ColdError::Unreachable(
                "an object could not be read back after writing".to_owned(),
            ))),
        }
    }

    /// Whether it was found to be this cluster's.
    fn is_ours(&self) -> bool {
        self.ours.load(Ordering::Relaxed)
    }

    /// Fails unless this cluster owns the store. Called before writes.
    fn check(&self) -> Result<(), ColdError> {
        if self.is_ours() {
            return Ok(());
        }
        self.claim().map_err(|error| match error {
            ClaimError::Tier(error) => error,
            other => ColdError::Unreachable(other.to_string()),
        })
    }
}

impl ColdTier for ClaimedTier {
    fn put(&self, name: &str, bytes: u64, next_chunk: ChunkSource<'_>) -> Result<(), ColdError> {
        self.check()?;
        self.tier.put(name, bytes, next_chunk)
    }

    fn read(&self, name: &str, offset: u64, length: u64) -> Result<Bytes, ColdError> {
        match self.tier.read(name, offset, length) {
            Err(ColdError::Missing) => match owner(&*self.tier) {
                Ok(Some(found)) if found == self.cluster_id => Err(ColdError::Missing),
                Ok(_) => Err(ColdError::Unreachable(ClaimError::Gone(self.tier.place()).to_string())),
                Err(error) => Err(ColdError::Unreachable(error.to_string())),
            },
            other => other,
        }
    }

    fn delete(&self, name: &str) -> Result<(), ColdError> {
        self.check()?;
        self.tier.delete(name)
    }

    fn place(&self) -> String {
        self.tier.place()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use highwater_disk::{Disk, SimDisk};
    use highwater_store::Folder;
    use std::path::Path;

    fn folder() -> (SimDisk, Arc<dyn ColdTier>) {
        let disk = SimDisk::new(1);
        disk.create_directory(Path::new("/cold")).expect("made");
        let tier = Arc::new(Folder::new(Arc::new(disk.clone()), "/cold"));
        (disk, tier)
    }

    #[test]
    fn version_1_matches_golden_file_and_rejects_changes() {
        let golden = include_bytes!("../../golden/bucket-1.bin");
        let id = "hw-00112233445566778899aabbccddeeff";
        assert_eq!(encode(id), golden);
        assert_eq!(decode(&Bytes::from_static(golden)).as_deref(), Ok(id));
        for bit in 0..golden.len() * 8 {
            let mut flipped = golden.to_vec();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(decode(&flipped.into()).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn object_store_is_claimed_by_one_cluster() {
        let (_disk, tier) = folder();
        let ours = ClaimedTier::new(tier.clone(), "hw-1".to_owned(), false);
        ours.claim().expect("unclaimed");
        ClaimedTier::new(tier.clone(), "hw-1".to_owned(), false)
            .claim()
            .expect("the same cluster should be able to claim it again");
        let other = ClaimedTier::new(tier.clone(), "hw-2".to_owned(), false);
        assert!(matches!(other.claim(), Err(ClaimError::Foreign(_))));
        let refused = other.put("x", 1, &mut || Ok(Bytes::new()));
        assert!(matches!(refused, Err(ColdError::Unreachable(why)) if why.contains("hw-1")), "nothing is written");
        assert!(other.delete("x").is_err());
    }

    /// A folder whose disk is not mounted looks empty.
    #[test]
    fn emptied_object_store_is_not_written_or_reported_as_loss() {
        let (disk, tier) = folder();
        let ours = ClaimedTier::new(tier.clone(), "hw-1".to_owned(), true);
        assert!(matches!(ours.claim(), Err(ClaimError::Gone(_))));
        assert!(matches!(ours.put("x", 0, &mut || Ok(Bytes::new())), Err(ColdError::Unreachable(_))));
        assert!(matches!(ours.read("x", 0, 1), Err(ColdError::Unreachable(_))));
        assert!(disk.files().is_empty());
        ClaimedTier::new(tier, "hw-1".to_owned(), false).claim().expect("unclaimed");
        assert!(matches!(ours.read("x", 0, 1), Err(ColdError::Missing)));
    }
}
