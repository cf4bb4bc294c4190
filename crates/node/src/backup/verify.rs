//! Verifies a backup's files against its manifest, and its stores for internal consistency.

use super::manifest::{Entry, Manifest, ManifestError};
use super::{CHUNK_BYTES, owner_of};
use highwater_base::{Digest, OwnerId};
use highwater_disk::{Disk, OpenMode};
use highwater_stream::{Machine, Options};
use serde::Serialize;
use std::io;
use std::path::Path;
use std::sync::Arc;

/// Corruption found in a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct BackupFault {
    /// The file, by its path in the backup.
    pub file: String,
    /// What is wrong.
    pub what: String,
    /// The affected stream, if any.
    pub stream: Option<String>,
}

/// A backup that was checked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Verified {
    /// What it consists of.
    pub manifest: Manifest,
    /// Streams in it.
    pub streams: u64,
    /// The corruption that was found.
    pub faults: Vec<BackupFault>,
}

/// Verifies a backup without changing it: every file against its digest, every index, and every stream block against
/// its index. `progress` receives the number of bytes done, out of twice the manifest's total.
/// # Errors
/// Only if the manifest cannot be read. Other problems are returned as faults.
pub fn verify(disk: &Arc<dyn Disk>, backup: &Path, progress: &mut dyn FnMut(u64)) -> Result<Verified, ManifestError> {
    let manifest = Manifest::read(&**disk, backup)?;
    let mut verified = Verified { manifest: manifest.clone(), streams: 0, faults: Vec::new() };
    let mut through = 0;
    for entry in &manifest.files {
        let mut report_progress = |bytes| {
            through += bytes;
            progress(through);
        };
        if let Err(what) = check_file(&**disk, backup, entry, &mut report_progress) {
            verified.faults.push(BackupFault { file: entry.path.clone(), what, stream: None });
        }
    }
    let stores = verify_stores(disk, backup, &manifest, &mut |bytes| progress(through + bytes));
    verified.streams = stores.streams;
    verified.faults.extend(stores.faults);
    Ok(verified)
}

/// The second half of [`verify()`], for files whose digests were checked as they were downloaded.
pub fn verify_stores(
    disk: &Arc<dyn Disk>,
    backup: &Path,
    manifest: &Manifest,
    progress: &mut dyn FnMut(u64),
) -> Verified {
    let mut verified = Verified { manifest: manifest.clone(), streams: 0, faults: Vec::new() };
    let mut through = 0;
    for folder in manifest.stores() {
        let Some(owner) = owner_of(folder) else { continue };
        check_store(disk, backup, folder, owner, &mut verified, &mut |bytes| {
            through += bytes;
            progress(through);
            true
        });
    }
    let stores = manifest.stores();
    let both = manifest.absent.iter().any(|absent| stores.contains(absent.group.as_str()));
    let stores = stores.into_iter().chain(manifest.absent.iter().map(|absent| absent.group.as_str()));
    let stores = stores.filter_map(owner_of).filter(|owner| owner.as_spool().is_none()).count() as u64;
    if both || stores != u64::from(manifest.groups) + 1 {
        let what = format!("the backup lists {stores} stores, but the cluster has {} groups", manifest.groups + 1);
        verified.faults.push(BackupFault { file: "store".to_owned(), what, stream: None });
    }
    verified
}

/// Checks a file against its entry.
pub(super) fn check_file(
    disk: &dyn Disk,
    backup: &Path,
    entry: &Entry,
    progress: &mut dyn FnMut(u64),
) -> Result<(), String> {
    let words = |error: io::Error| error.to_string();
    let file = disk.open(&backup.join(&entry.path), OpenMode::Read).map_err(words)?;
    let length = file.length().map_err(words)?;
    if length != entry.bytes {
        return Err(format!("it has {length} bytes, expected {}", entry.bytes));
    }
    let mut hasher = blake3::Hasher::new();
    let mut offset = 0;
    let mut chunk = Vec::new();
    while offset < length {
        chunk.resize(CHUNK_BYTES.min(length - offset) as usize, 0);
        file.read_exact_at(&mut chunk, offset).map_err(words)?;
        hasher.update(&chunk);
        offset += chunk.len() as u64;
        progress(chunk.len() as u64);
    }
    if Digest(*hasher.finalize().as_bytes()) == entry.digest {
        Ok(())
    } else {
        Err("its checksum does not match the manifest".to_owned())
    }
}

fn check_store(
    disk: &Arc<dyn Disk>,
    backup: &Path,
    folder: &str,
    owner: OwnerId,
    verified: &mut Verified,
    pace: &mut dyn FnMut(u64) -> bool,
) {
    let directory = backup.join("store").join(folder);
    let store = match highwater_store::verify(Arc::clone(disk), &directory, owner, pace) {
        Ok(store) => store,
        Err(error) => {
            let fault = BackupFault { file: format!("store/{folder}"), what: error.to_string(), stream: None };
            return verified.faults.push(fault);
        }
    };
    let machine = match streams(owner, &store) {
        Ok(machine) => machine,
        Err(what) => {
            verified.faults.push(BackupFault { file: format!("store/{folder}"), what, stream: None });
            None
        }
    };
    verified.streams += machine.as_ref().map_or(0, Machine::streams);
    for fault in store.faults {
        let stream = fault.object.and_then(|(object, _)| machine.as_ref()?.holder_of(object));
        let name = fault.path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
        verified.faults.push(BackupFault {
            file: format!("store/{folder}/{name}"),
            what: format!("byte {}: {}", fault.position, fault.what),
            stream: stream.map(|holder| holder.path.to_owned()),
        });
    }
}

/// The streams of a group's checkpoint; `None` for the control group and for spools.
fn streams(owner: OwnerId, store: &highwater_store::Verified) -> Result<Option<Machine>, String> {
    if owner.as_group().is_none() {
        return Ok(None);
    }
    let meta = crate::runtime::meta::Meta::decode(store.meta.clone()).map_err(|error| error.to_string())?.machine;
    let machine = Machine::load(Options::default(), meta, store.objects.clone());
    machine.map(Some).map_err(|error| format!("cannot decode a stream: {error}"))
}
