//! The node's object store: ownership, generation ID and status.
//!
//! `highwater_store::cold` moves individual files. This module holds the state that applies to the whole data
//! directory.

mod claim;
mod holder;
mod status;
mod watch;

pub(crate) use crate::data_dir::generation::GenerationFile;
pub(crate) use claim::ClaimedTier;
pub(crate) use holder::Holder;
pub(crate) use status::OffloadStatus;

use crate::api::ColdOptions;
use crate::api::config::Config;
use crate::data_dir::cluster_file::ClusterFile;
use crate::data_dir::restore_marker::Mark;
use crate::data_dir::{OpenError, generation, rehearsal};
use highwater_base::Random;
use highwater_disk::Disk;
use highwater_store::{ColdTier as _, GenerationId, moved_files};
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::time::Duration;
use watch::WatchedTier;

/// How long startup waits for the ownership check. An unreachable object store does not prevent a start.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(5);

/// The object store of an open directory.
#[derive(Clone)]
pub(crate) struct Cold {
    /// The object store, with its ownership check.
    pub tier: Arc<ClaimedTier>,
    /// The generation ID for new objects.
    pub generation: GenerationId,
    /// Whether this start began that generation.
    pub is_new: bool,
    pub status: Arc<OffloadStatus>,
}

/// Reads an object store's owner without opening the data directory, for `check-config`.
/// # Errors
/// If it belongs to another cluster or is unreachable.
pub fn probe(options: &ColdOptions, disk: &dyn Disk, data: &Path) -> Result<Option<String>, String> {
    let found = claim::owner(&*options.store.0).map_err(|error| error.to_string())?;
    let cluster = ClusterFile::read(disk, data).ok().flatten();
    match (found, cluster) {
        (Some(found), Some(cluster)) if found != cluster.cluster_id => {
            let url = options.store.0.place();
            Err(claim::Foreign { url, found, ours: cluster.cluster_id }.to_string())
        }
        (found, _) => Ok(found),
    }
}

/// Checks the object store's owner and loads the generation ID. The caller must hold the directory's lock.
/// # Errors
/// `ObjectStore` if it belongs to another cluster, or if files were offloaded and none is configured. Otherwise, an
/// invalid generation file or an I/O error.
pub(crate) fn open(
    config: &Config,
    disk: &Arc<dyn Disk>,
    cluster: &ClusterFile,
    mark: Option<Mark>,
    random: &mut dyn Random,
) -> Result<Option<Cold>, OpenError> {
    let data = &config.data;
    let failed = |error| OpenError::Io { path: data.join(generation::NAME), error };
    let Some(options) = &config.cold else {
        return check_nothing_offloaded(&**disk, data).map(|()| None);
    };
    let known = GenerationFile::read(&**disk, data)?;
    let mark = mark.map_or(0, |mark| mark.nonce);
    let mut file = known.clone().unwrap_or_else(|| GenerationFile::draw(mark, false, random));
    if mark != 0 && file.mark != mark {
        // The original directory may have written more objects since the backup. A new generation avoids name
        // collisions.
        file = GenerationFile::draw(mark, file.established, random);
    }
    let watched = Arc::new(WatchedTier::new(Arc::clone(&options.store.0)));
    let status = Arc::new(OffloadStatus::new(Arc::clone(&watched), file.id, options.local_bytes_max));
    let tier = Arc::new(ClaimedTier::new(watched, cluster.cluster_id.clone(), file.established));
    if known.as_ref() != Some(&file) {
        file.write(&**disk, data).map_err(failed)?;
    }
    if !rehearsal::is_on() && claim_with_timeout(&tier)? && !file.established {
        GenerationFile { established: true, ..file.clone() }.write(&**disk, data).map_err(failed)?;
    }
    let is_new = known.is_none_or(|known| known.id != file.id);
    Ok(Some(Cold { tier, generation: file.id, is_new, status }))
}

/// Refuses to create a cluster whose object store belongs to another. One that does not respond is checked later.
/// # Errors
/// `ObjectStore`.
pub fn check_unclaimed(config: &Config) -> Result<(), OpenError> {
    let Some(tier) = config.cold.as_ref().map(|options| Arc::clone(&options.store.0)) else { return Ok(()) };
    let url = tier.place();
    let Ok(Ok(Some(found))) = with_timeout(move || claim::owner(&*tier))? else { return Ok(()) };
    Err(OpenError::ObjectStore(format!(
        "{url} is the object store of cluster {found}, but this directory is empty. Restore that cluster, or give each \
         cluster its own directory or prefix"
    )))
}

fn with_timeout<T: Send + 'static>(
    call: impl FnOnce() -> T + Send + 'static,
) -> Result<Result<T, mpsc::RecvTimeoutError>, OpenError> {
    let (sender, receiver) = mpsc::channel();
    // The send fails if the caller has timed out.
    let spawned = std::thread::Builder::new().name("object-store".to_owned()).spawn(move || drop(sender.send(call())));
    spawned.map_err(|error| OpenError::LogFailed(format!("cannot start a thread: {error}")))?;
    Ok(receiver.recv_timeout(CLAIM_TIMEOUT))
}

/// Claims the object store, with a timeout. Returns whether it responded.
fn claim_with_timeout(tier: &Arc<ClaimedTier>) -> Result<bool, OpenError> {
    let claimed_tier = Arc::clone(tier);
    match with_timeout(move || claimed_tier.claim())? {
        Ok(Ok(())) => Ok(true),
        Ok(Err(claim::ClaimError::Foreign(foreign))) => Err(OpenError::ObjectStore(foreign.to_string())),
        Ok(Err(error)) => {
            tracing::warn!(event = "object_store_unreachable", place = tier.place(), %error, "the object store is unavailable; offloading and reads of offloaded data resume when it responds");
            Ok(false)
        }
        Err(_) => {
            tracing::warn!(event = "object_store_unreachable", place = tier.place(), "the object store timed out");
            Ok(false)
        }
    }
}

/// Fails if any file was offloaded. Used when no object store is configured.
pub(crate) fn check_nothing_offloaded(disk: &dyn Disk, data: &Path) -> Result<(), OpenError> {
    let root = data.join("store");
    let names = disk.list(&root).map_err(|error| OpenError::Io { path: root.clone(), error })?;
    for folder in names.iter().map(|name| root.join(name)).filter(|folder| disk.list(folder).is_ok()) {
        let files = moved_files(disk, &folder).map_err(|error| OpenError::Io { path: folder.clone(), error })?;
        if files > 0 {
            return Err(OpenError::ObjectStore(format!(
                "{} has {files} data files in an object store, but none is configured; set `object_store` to its \
                 previous value",
                folder.display()
            )));
        }
    }
    Ok(())
}
