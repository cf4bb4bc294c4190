//! Restores a backup of any format into an empty directory.

pub use super::error::RestoreError;

use super::directory::Directory;
use super::error::failed;
use super::examine::{Findings, examine};
use super::forks;
use super::item::{self, Item};
use super::manifest::Manifest;
use super::reader::{Contents, Event, Reader};
use super::transfer::{Offloading, REMOVABLE, copy_files, files_of, remove_others, write_header};
use super::verify::Tally;
use crate::api::ColdOptions;
use crate::api::backup::{AbsentGroup, PREFIX};
use crate::data_dir::cluster_file::{self, ClusterFile};
use crate::data_dir::restore_marker::Mark;
use crate::data_dir::{rehearsal, small_file};
use crate::offload::{ClaimedTier, GenerationFile};
use highwater_base::{NodeId, OwnerId, Random};
use highwater_disk::{Disk, File, OpenMode, create_directory_durably};
use highwater_pds::restore::{MARKER_BYTES_MAX, MARKER_NAME, Marker};
use highwater_store::ColdStore;
use highwater_wal::Log;
use std::io;
use std::path::Path;
use std::sync::Arc;

/// Names that may already exist in the target directory.
const ALLOWED_NAMES: [&str; 2] = ["lock", "lost+found"];
/// The file that marks a directory as an unfinished restore. It holds a digest of the backup's contents.
const UNFINISHED: &str = "restoring";

/// How to restore.
#[derive(Debug, Clone, Default)]
pub struct RestoreOptions {
    /// Whether to go on when the backup's files are corrupt or missing.
    pub except_damaged: bool,
    /// Whether to mark the result as a [rehearsal], which offloads nothing. That of a rehearsal's backup always is one.
    pub is_rehearsal: bool,
    /// Where to offload data files as they arrive.
    pub cold: Option<ColdOptions>,
    /// The PDS numbers its events above this.
    pub firehose_seq_min: Option<u64>,
    /// Restores only what this needs, and offloads nothing. Other partitions count as absent.
    pub only: Option<Item>,
}

/// The result of a restore.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Outcome {
    /// What the directory has of the backup.
    pub contents: Contents,
    /// What it lacks.
    pub findings: Findings,
    /// The bytes that an interrupted restore had left.
    pub resumed_bytes: u64,
}

/// A backup that was restored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Restored {
    /// What it consisted of.
    pub manifest: Manifest,
}

/// As [`restore_from`], for a backup directory. One that omits groups requires `except_damaged`.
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
    let reader = Directory::open(disk, backup)?;
    if !except_damaged {
        reader.check_whole()?;
    }
    // This function cannot name losses, so it accepts no damaged file.
    restore_from(&reader, disk, data, &RestoreOptions::default(), random, &mut |bytes, _| progress(bytes))?;
    Ok(Restored { manifest: reader.manifest })
}

/// Restores a backup into `data`, which is new, empty, or holds an interrupted restore. At the next start every stream
/// gets a new incarnation ID, so clients can detect that later writes were lost.
///
/// All that was copied is then read, as in a verification. The server rejects requests for what the findings name as
/// lost, and serves the rest. A lost control group is replaced by an empty one, without keys or accounts. `progress`
/// receives the number of bytes done and their total, first for the copy and then for the reading.
/// # Errors
/// [`RestoreError`]. No server starts on the directory, and another restore continues in it.
/// # Panics
/// If a bug would make it delete, offload or publish what it must not.
pub fn restore_from(
    reader: &dyn Reader,
    disk: &Arc<dyn Disk>,
    data: &Path,
    options: &RestoreOptions,
    random: &mut dyn Random,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<Outcome, RestoreError> {
    let mut contents = reader.describe();
    // A rehearsal's backup has test writes and production's keys, so its restore is a rehearsal too.
    let is_rehearsal = options.is_rehearsal || rehearsal::is_backup_id(&contents.cluster_id);
    let options = &RestoreOptions { is_rehearsal, ..options.clone() };
    // A restore that fits on the disk must not depend on the object store.
    let may_offload = !options.is_rehearsal && options.only.is_none();
    let cold = options.cold.as_ref().filter(|cold| may_offload && contents.bytes() > cold.local_bytes_max);
    let _lock = begin(&**disk, data, &contents, cold)?;
    let of_item = options.only.as_ref().map(|item| item.select(reader, &mut contents, disk, data)).transpose()?;
    let mark = Mark { nonce: random.next_u64() };
    let offloading = cold.map(|cold| begin_offloading(&**disk, data, cold, &contents, mark, random)).transpose()?;
    let total = match &of_item {
        Some(wanted) => wanted.values().flatten().map(|range| range.end - range.start).sum(),
        None => contents.bytes(),
    };
    let mut report = |bytes: u64| progress(bytes.min(total), total);
    let mut tally = Tally::new(&mut report);
    let mut observe = |event: Event<'_>| tally.note(event, options.except_damaged);
    let mut files = files_of(&contents);
    if let Some(offloading) = &offloading {
        assert!(!options.is_rehearsal, "a rehearsal writes to no object store");
        offloading.copy(reader, &mut files, (disk, data), random, &mut observe)?;
    }
    match &of_item {
        Some(wanted) => item::copy_ranges(reader, wanted, &**disk, data, &mut observe)?,
        None => copy_files(reader, &files, &**disk, data, &mut observe)?,
    }
    let found = tally.settle(&mut contents);
    if !found.faults.is_empty() {
        assert!(options.except_damaged, "damaged files are deleted only if the operator has accepted damage");
        remove_leftovers(&**disk, data, &contents, true).map_err(failed(data))?;
    }
    let cold = offloading.as_ref().map(|offloading| &offloading.store);
    tally.bytes = 0;
    let findings = examine(disk, data, &contents, cold, found, &mut |bytes| tally.advance(bytes));
    // A store does not open without one of its files, even if nothing is left of that.
    let partitions = contents.partitions();
    for fault in findings.faults.iter().filter(|fault| !contents.files.contains_key(&fault.file)) {
        if super::reader::partition_of(&fault.file).is_some_and(|id| partitions.contains(&id)) {
            write_header(&**disk, data, &fault.file)?;
        }
    }
    for id in partitions {
        let folder = super::reader::store_folder(id);
        if findings.faults.iter().any(|fault| fault.file.starts_with(&folder))
            && let Err(error) = highwater_store::losses::accept(Arc::clone(disk), &data.join(folder), id.owner())
        {
            tracing::warn!(event = "bytes_damaged", group = %id.owner(), %error, "cannot record the restore's losses");
        }
    }
    forks::delete(disk, data, contents.groups, &findings.omitted_forks, cold)?;
    let has_control = contents.absent.iter().all(|absent| absent.group != OwnerId::CONTROL.to_string());
    let mut wal = highwater_wal::Options { identity_new: Some(random.next_u64()), ..Default::default() };
    if options.only.is_some() {
        wal.segment_bytes = Item::WAL_SEGMENT_BYTES;
    }
    create_wal(disk, &data.join("wal"), wal, (!has_control).then_some(NodeId(contents.node)))?;
    let is_named = |absent: &AbsentGroup| findings.losses.iter().any(|loss| loss.name == absent.group);
    assert!(
        contents.absent.iter().chain(&contents.incomplete).all(is_named),
        "a restore names each partition that it lacks"
    );
    finish(&**disk, data, &contents, options, mark).map_err(failed(data))?;
    Ok(Outcome { contents, findings, resumed_bytes: tally.kept_bytes })
}

/// Only copies those files of a backup whose paths are `wanted`, such as a PDS into an existing data directory. Returns
/// the bytes that were already there.
/// # Errors
/// [`RestoreError`], also for any damage.
pub fn restore_files(
    reader: &dyn Reader,
    disk: &dyn Disk,
    data: &Path,
    wanted: &dyn Fn(&str) -> bool,
    progress: &mut dyn FnMut(u64),
) -> Result<u64, RestoreError> {
    let mut contents = reader.describe();
    contents.files.retain(|path, _| wanted(path));
    let mut tally = Tally::new(progress);
    copy_files(reader, &files_of(&contents), disk, data, &mut |event| tally.note(event, false))?;
    Ok(tally.kept_bytes)
}

/// Locks the directory, and removes what an interrupted restore left that this one cannot use.
fn begin(
    disk: &dyn Disk,
    data: &Path,
    contents: &Contents,
    cold: Option<&ColdOptions>,
) -> Result<Arc<dyn File>, RestoreError> {
    let exists = |name| disk.exists(&data.join(name)).map_err(failed(data));
    if !exists(UNFINISHED)? || exists(cluster_file::NAME)? {
        check_empty(disk, data)?;
    }
    create_directory_durably(disk, data).map_err(failed(data))?;
    let lock = disk.open(&data.join(UNFINISHED), OpenMode::Create).map_err(failed(data))?;
    if !lock.try_lock().map_err(failed(data))? {
        return Err(RestoreError::InUse(data.to_owned()));
    }
    let identity = blake3::hash(format!("{contents:?} {:?}", cold.map(|cold| &cold.store)).as_bytes());
    let prepare = || {
        let mut earlier = [0; blake3::OUT_LEN];
        lock.read_at(&mut earlier, 0)?;
        remove_leftovers(disk, data, contents, identity == earlier)?;
        lock.write_at(identity.as_bytes(), 0)?;
        lock.sync_all()
    };
    prepare().map_err(failed(data))?;
    Ok(lock)
}

fn remove_leftovers(disk: &dyn Disk, data: &Path, contents: &Contents, keeps_offloaded: bool) -> io::Result<()> {
    for name in REMOVABLE {
        remove_others(disk, data, name, contents, keeps_offloaded)?;
    }
    disk.sync_directory(data)
}

/// Begins the directory's generation now, so that the server takes the offloaded objects for its own.
fn begin_offloading(
    disk: &dyn Disk,
    data: &Path,
    cold: &ColdOptions,
    contents: &Contents,
    mark: Mark,
    random: &mut dyn Random,
) -> Result<Offloading, RestoreError> {
    let tier = ClaimedTier::new(Arc::clone(&cold.store.0), contents.cluster_id.clone(), false);
    let interrupted = GenerationFile::read(disk, data).ok().flatten();
    let kind = if interrupted.is_some() { RestoreError::ObjectStore } else { RestoreError::NoObjectStore };
    tier.claim().map_err(|error| kind(error.to_string()))?;
    let mut file = GenerationFile::draw(mark.nonce, true, random);
    if let Some(interrupted) = interrupted {
        file.id = interrupted.id;
    }
    file.write(disk, data).map_err(failed(data))?;
    Ok(Offloading { store: ColdStore(Arc::new(tier)), generation: file.id, local_bytes_max: cold.local_bytes_max })
}

/// Writes the markers, and then the cluster file, without which no server starts.
fn finish(disk: &dyn Disk, data: &Path, contents: &Contents, options: &RestoreOptions, mark: Mark) -> io::Result<()> {
    if let Some(seq_min) = options.firehose_seq_min {
        raise_firehose(disk, &data.join(PREFIX), seq_min)?;
    }
    assert!(options.is_rehearsal || !rehearsal::is_backup_id(&contents.cluster_id), "a rehearsal's backup stays one");
    if options.is_rehearsal {
        rehearsal::mark(disk, data)?;
    }
    mark.write(disk, data)?;
    let cluster_id = contents.cluster_id.clone();
    ClusterFile { cluster_id, node: NodeId(contents.node), groups: contents.groups, bootstrapped: true }
        .write(disk, data)?;
    disk.remove(&data.join(UNFINISHED))?;
    disk.sync_directory(data)
}

/// Also if the backup has no PDS, since a new one must not repeat numbers either.
fn raise_firehose(disk: &dyn Disk, directory: &Path, seq_min: u64) -> io::Result<()> {
    create_directory_durably(disk, directory)?;
    let mut stored = [0; MARKER_BYTES_MAX];
    let length = disk.open(&directory.join(MARKER_NAME), OpenMode::Create)?.read_at(&mut stored, 0)?;
    let mut marker = Marker::parse(&stored[..length]).map_err(io::Error::other)?;
    let earlier = marker.seq_min;
    marker.seq_min = earlier.max(Some(seq_min));
    assert!(marker.seq_min >= earlier && marker.seq_min >= Some(seq_min), "firehose sequence numbers never go back");
    small_file::write(disk, directory, "pds.restored.tmp", MARKER_NAME, marker.to_string().as_bytes())
}

fn check_empty(disk: &dyn Disk, data: &Path) -> Result<(), RestoreError> {
    let names = match disk.list(data) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        names => names.map_err(failed(data))?,
    };
    match names.into_iter().find(|name| !ALLOWED_NAMES.contains(&name.as_str())) {
        Some(name) => Err(RestoreError::NotEmpty { directory: data.to_owned(), name }),
        None => Ok(()),
    }
}

/// Creates an empty WAL, since the checkpoints hold all data. With `new_control_node`, also bootstraps an empty control
/// group on that node.
fn create_wal(
    disk: &Arc<dyn Disk>,
    directory: &Path,
    options: highwater_wal::Options,
    new_control_node: Option<NodeId>,
) -> Result<(), RestoreError> {
    let (mut log, _) =
        Log::open(Arc::clone(disk), directory, options).map_err(|error| RestoreError::Log(error.to_string()))?;
    if let Some(node) = new_control_node {
        crate::shard::begin_group(&mut log, OwnerId::CONTROL, node)
            .map_err(|error| RestoreError::Log(error.to_string()))?;
    }
    log.close().map_err(|error| RestoreError::Log(error.to_string()))
}
