//! Restores a backup into an empty directory.

use super::CHUNK_BYTES;
use super::manifest::{AbsentGroup, Entry, Manifest, ManifestError};
use crate::data_dir::cluster_file::{self, ClusterFile, ClusterFileError};
use crate::data_dir::restore_marker;
use highwater_base::{Digest, NodeId, OwnerId, Random};
use highwater_disk::{Disk, OpenMode, create_directory_durably};
use highwater_wal::Log;
use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use thiserror::Error;

/// Names that may already exist in the target directory.
const ALLOWED_NAMES: [&str; 2] = ["lock", "lost+found"];

/// Why a restore failed. A server does not start on the partial result.
#[derive(Debug, Error)]
pub enum RestoreError {
    /// The target directory is not empty.
    #[error(
        "{} is not empty (it contains `{name}`). Restore into an empty directory, and keep the old data until the \
         restored server runs",
        directory.display()
    )]
    NotEmpty {
        /// The directory.
        directory: PathBuf,
        /// A name in it.
        name: String,
    },
    /// The manifest.
    #[error(transparent)]
    Manifest(#[from] ManifestError),
    /// The backup omits groups, and the caller did not accept that.
    #[error(
        "the backup omits corrupt groups: {}. Use another backup, or pass --except-damaged to restore without their \
         streams",
        absent.join(", ")
    )]
    Absent {
        /// The groups.
        absent: Vec<String>,
    },
    /// The cluster file and the manifest disagree on the number of groups.
    #[error(
        "the backup is inconsistent: its cluster file lists {cluster} groups and its manifest {manifest}. Use \
         another backup"
    )]
    Groups {
        /// By the cluster file.
        cluster: u32,
        /// By the manifest.
        manifest: u32,
    },
    /// A file in the backup is corrupt.
    #[error("{} is corrupt: {what}. Use another backup", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        what: String,
    },
    /// The backup's cluster file.
    #[error(transparent)]
    ClusterFile(#[from] ClusterFileError),
    /// The WAL could not be created.
    #[error("cannot create the WAL: {0}")]
    Log(String),
    /// An I/O error.
    #[error("{}: {error}", path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// The I/O error.
        error: io::Error,
    },
}

/// A backup that was restored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Restored {
    /// What it consisted of.
    pub manifest: Manifest,
}

fn failed(path: &Path) -> impl FnOnce(io::Error) -> RestoreError + use<> {
    let path = path.to_owned();
    |error| RestoreError::Io { path, error }
}

/// Restores a backup into the empty or new directory `data` and writes a restore marker. At the next start every stream
/// gets a new incarnation ID, so clients can detect that later writes were lost.
///
/// Every file is verified while it is copied. The cluster file is written last, so that no server starts on a partial
/// restore. `progress` receives the number of bytes done.
///
/// A backup that omits groups requires `except_damaged`. The server then rejects requests for those groups and serves
/// the rest. An omitted control group is replaced by an empty one, without keys or accounts.
/// # Errors
/// [`RestoreError`].
pub fn restore(
    disk: &Arc<dyn Disk>,
    backup: &Path,
    data: &Path,
    except_damaged: bool,
    random: &mut dyn Random,
    progress: &mut dyn FnMut(u64),
) -> Result<Restored, RestoreError> {
    let manifest = Manifest::read(&**disk, backup)?;
    if !manifest.absent.is_empty() && !except_damaged {
        return Err(RestoreError::Absent {
            absent: manifest.absent.iter().map(|absent| absent.group.clone()).collect(),
        });
    }
    check_empty(&**disk, data)?;
    let cluster = ClusterFile::read(&**disk, backup)?.ok_or_else(|| RestoreError::Damaged {
        path: backup.join(cluster_file::NAME),
        what: "the file is missing".to_owned(),
    })?;
    if cluster.groups != manifest.groups {
        return Err(RestoreError::Groups { cluster: cluster.groups, manifest: manifest.groups });
    }
    let stores = manifest.files.iter().filter(|entry| entry.path != cluster_file::NAME);
    let folders: BTreeSet<PathBuf> =
        stores.clone().filter_map(|e| data.join(&e.path).parent().map(PathBuf::from)).collect();
    for folder in &folders {
        create_directory_durably(&**disk, folder).map_err(failed(folder))?;
    }
    let mut through = 0;
    for entry in stores {
        copy(&**disk, backup, data, entry, &mut |bytes| {
            through += bytes;
            progress(through);
        })?;
    }
    for folder in &folders {
        disk.sync_directory(folder).map_err(failed(folder))?;
    }
    finish(disk, data, cluster, &manifest.absent, random)?;
    Ok(Restored { manifest })
}

/// Turns durable copies of the stores into a data directory that is marked as restored.
pub(crate) fn finish(
    disk: &Arc<dyn Disk>,
    data: &Path,
    mut cluster: ClusterFile,
    absent: &[AbsentGroup],
    random: &mut dyn Random,
) -> Result<(), RestoreError> {
    let control = OwnerId::CONTROL.to_string();
    let new_node = absent.iter().any(|absent| absent.group == control).then_some(cluster.node);
    create_wal(disk, &data.join("wal"), new_node, random)?;
    restore_marker::write_mark(&**disk, data, random).map_err(failed(data))?;
    cluster.bootstrapped = true;
    cluster.write(&**disk, data).map_err(failed(&data.join(cluster_file::NAME)))
}

pub(crate) fn check_empty(disk: &dyn Disk, data: &Path) -> Result<(), RestoreError> {
    let names = match disk.list(data) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        names => names.map_err(failed(data))?,
    };
    match names.into_iter().find(|name| !ALLOWED_NAMES.contains(&name.as_str())) {
        Some(name) => Err(RestoreError::NotEmpty { directory: data.to_owned(), name }),
        None => Ok(()),
    }
}

/// Copies and verifies one file.
fn copy(
    disk: &dyn Disk,
    backup: &Path,
    data: &Path,
    entry: &Entry,
    progress: &mut dyn FnMut(u64),
) -> Result<(), RestoreError> {
    let from = backup.join(&entry.path);
    let to = data.join(&entry.path);
    let corrupt = |what: &str| RestoreError::Damaged { path: from.clone(), what: what.to_owned() };
    let source = disk.open(&from, OpenMode::Read).map_err(failed(&from))?;
    if source.length().map_err(failed(&from))? != entry.bytes {
        return Err(corrupt("its size does not match the manifest"));
    }
    let file = disk.open(&to, OpenMode::CreateNew).map_err(failed(&to))?;
    let mut hasher = blake3::Hasher::new();
    let mut offset = 0;
    let mut chunk = Vec::new();
    while offset < entry.bytes {
        chunk.resize(CHUNK_BYTES.min(entry.bytes - offset) as usize, 0);
        source.read_exact_at(&mut chunk, offset).map_err(failed(&from))?;
        hasher.update(&chunk);
        file.write_at(&chunk, offset).map_err(failed(&to))?;
        offset += chunk.len() as u64;
        progress(chunk.len() as u64);
    }
    if Digest(*hasher.finalize().as_bytes()) != entry.digest {
        return Err(corrupt("its checksum does not match the manifest"));
    }
    file.sync_all().map_err(failed(&to))
}

/// Creates an empty WAL, since the checkpoints hold all data. With `new_control_node`, also bootstraps an empty control
/// group on that node.
fn create_wal(
    disk: &Arc<dyn Disk>,
    directory: &Path,
    new_control_node: Option<NodeId>,
    random: &mut dyn Random,
) -> Result<(), RestoreError> {
    let options = highwater_wal::Options { identity_new: Some(random.next_u64()), ..Default::default() };
    let (mut log, _) =
        Log::open(Arc::clone(disk), directory, options).map_err(|error| RestoreError::Log(error.to_string()))?;
    if let Some(node) = new_control_node {
        crate::shard::begin_group(&mut log, OwnerId::CONTROL, node)
            .map_err(|error| RestoreError::Log(error.to_string()))?;
    }
    log.close().map_err(|error| RestoreError::Log(error.to_string()))
}
