//! A consistent set of PDS files, held unchanged while a backup reads them.

use crate::backup::{BackupError, Note, encode_note, failed};
use crate::files;
use crate::host::Host;
use crate::layout::{Paths, decode_layout, encode_floor, encode_layout};
use crate::options::Options;
use crate::shared::Shared;
use crate::{directory, legacy};
use bytes::Bytes;
use highwater_disk::{Disk, OpenMode, OverlayDisk};
use highwater_node::data_dir::rehearsal;
use highwater_node::pds::{Link, LinkError, NAME_BESIDE, NAME_INSIDE, Phase, store_directory};
use highwater_node::shard::Export;
use highwater_pds::restore::{MARKER_NAME, Marker};
use highwater_pds::{Micros, State};
use highwater_repo::Cid;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

enum Content {
    /// This many bytes of the file on disk.
    Stored(u64),
    Generated(Bytes),
    /// This many bytes of the checkpoint's file with this name.
    Exported(String, u64),
}

/// The files of a PDS backup, by their paths in the PDS directory.
pub struct Snapshot {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    files: BTreeMap<String, Content>,
    pub(crate) applied: u64,
    /// The PDS, if it is running. It deletes no blob file while this snapshot exists.
    running: Option<Arc<Shared>>,
    export: Option<Box<dyn Export>>,
}

/// Whether a PDS has accounts or has issued sequence numbers.
fn is_used(state: &State) -> bool {
    !state.accounts.is_empty() || state.sequence.ceiling() > 0
}

impl Host {
    /// Makes a checkpoint and holds its files.
    pub(crate) fn snapshot(&self) -> Result<Snapshot, BackupError> {
        let (shared, names) = (&self.shared, Paths::new(Path::new("")));
        let mut snapshot = Snapshot::new(Arc::clone(&shared.disk), &shared.paths.directory);
        shared.blob_files.begin_backup();
        snapshot.running = Some(Arc::clone(shared));
        // Read the sequence floor before the checkpoint. A floor above the backup's own sequence numbers would look as
        // if WAL records were lost.
        let floor = self.state(|state| state.sequence.ceiling());
        let link = shared.storage.link().ok_or_else(|| BackupError::Checkpoint("the PDS is not running".into()))?;
        snapshot.add_checkpoint(link, shared.sealer.as_ref().map(|sealer| sealer.id()), self.now())?;
        snapshot.add_blobs()?;
        snapshot.add(&names.floor(), Content::Generated(encode_floor(floor).into()));
        Ok(snapshot)
    }
}

impl Snapshot {
    fn new(disk: Arc<dyn Disk>, directory: &Path) -> Self {
        Self { disk, directory: directory.to_owned(), files: BTreeMap::new(), applied: 0, running: None, export: None }
    }

    /// A checkpoint of a running PDS, with a restore marker. `None` if the PDS was never used.
    /// # Errors
    /// [`BackupError`].
    pub fn of_running(host: &Host) -> Result<Option<Self>, BackupError> {
        host.state(is_used).then(|| host.snapshot()?.with_restore_marker()).transpose()
    }

    /// A checkpoint from the leader, for a node on which no host runs, with a restore marker. `None` if the PDS was never used.
    /// # Errors
    /// [`BackupError`].
    pub fn of_node(
        link: &Link,
        disk: Arc<dyn Disk>,
        directory: &Path,
        now: Micros,
    ) -> Result<Option<Self>, BackupError> {
        let is_replicated = link.is_replicated();
        if !is_replicated {
            match (link.phase(), link.inspect(|replica| is_used(&replica.machine.state))) {
                (Phase::Leading | Phase::Following, Some(true)) => {}
                (Phase::Leading | Phase::Following, Some(false)) => return Ok(None),
                (Phase::Failed(reason), _) => return Err(BackupError::Checkpoint(reason)),
                _ => return Self::of_stopped(disk, directory),
            }
        }
        let identity = link.summary().map_err(checkpoint_failed)?.identity;
        let layout = Paths::new(directory).layout();
        let stored_key =
            files::read(&*disk, &layout).map_err(failed(&layout))?.and_then(|bytes| decode_layout(&bytes).ok());
        let mut snapshot = Self::new(disk, directory);
        snapshot.add_checkpoint(link, identity.map_or(stored_key.flatten(), |identity| identity.key), now)?;
        if !is_replicated {
            snapshot.add_blobs()?;
        }
        snapshot.with_restore_marker().map(Some)
    }

    /// A checkpoint from the leader of a replicated PDS.
    pub(crate) fn of_leader(link: &Link, disk: Arc<dyn Disk>, now: Micros) -> Result<Self, BackupError> {
        let identity = link.summary().map_err(checkpoint_failed)?.identity;
        let identity = identity.ok_or_else(|| BackupError::Checkpoint("the PDS is not replicated yet".into()))?;
        let mut snapshot = Self::new(disk, Path::new(""));
        snapshot.add_checkpoint(link, identity.key, now)?;
        Ok(snapshot)
    }

    fn add_checkpoint(&mut self, link: &Link, key: Option<u64>, now: Micros) -> Result<(), BackupError> {
        let names = Paths::new(Path::new(""));
        self.applied = link.summary().map_err(checkpoint_failed)?.applied;
        let export = link.export().map_err(checkpoint_failed)?;
        for (name, bytes) in export.list() {
            self.add(&names.store().join(&name), Content::Exported(name, bytes));
        }
        self.export = Some(export);
        self.add(&names.layout(), Content::Generated(encode_layout(key).into()));
        self.add(&names.note(), Content::Generated(encode_note(&Note { applied: self.applied, at: now.0 }).into()));
        self.mark_if_rehearsal();
        Ok(())
    }

    /// Whichever server gets these files then becomes a rehearsal, so that it backs up none of the test writes.
    fn mark_if_rehearsal(&mut self) {
        if rehearsal::is_on() {
            self.add(Path::new(rehearsal::NAME), Content::Generated(rehearsal::TEXT.into()));
        }
    }

    /// The files of a PDS that nothing writes to, including its log, with a restore marker. `None` if it was never used.
    /// # Errors
    /// [`BackupError`].
    pub fn of_stopped(disk: Arc<dyn Disk>, directory: &Path) -> Result<Option<Self>, BackupError> {
        let overlay: Arc<dyn Disk> = Arc::new(OverlayDisk::new(Arc::clone(&disk)));
        let (mut snapshot, names) = (Self::new(disk, directory), Paths::new(Path::new("")));
        let top = [names.layout(), names.floor(), names.note(), NAME_BESIDE.into()];
        snapshot.add_folder(&names.directory, |name| top.iter().any(|path| path == Path::new(name)))?;
        let store = store_directory(&snapshot.disk, directory).map_err(failed(directory))?;
        if store.is_some_and(|store| !store.ends_with(names.store())) {
            return Err(BackupError::Checkpoint(
                "the PDS directory holds a cluster's replica that is not running".into(),
            ));
        }
        snapshot.add_folder(&names.store(), |name| {
            name.starts_with("index-") || name.starts_with("data-") || name == NAME_INSIDE
        })?;
        snapshot.add_folder(&names.log(), |name| name == "state" || name.ends_with(".segment"))?;
        snapshot.add_blobs()?;
        // A directory that does not load is copied too; verifying the backup reports the fault.
        let (paths, options) = (Paths::new(directory), Options::new(directory, "localhost"));
        let loaded = || match legacy::is_legacy(&*overlay, &paths)? {
            true => legacy::load(&overlay, &paths, &options).map(|(stopped, _)| stopped),
            false => directory::load(&overlay, &paths, &options).map(|(stopped, _)| stopped),
        };
        let unused = snapshot.files.is_empty() || loaded().is_ok_and(|loaded| !is_used(&loaded.machine.state));
        snapshot.mark_if_rehearsal();
        (!unused).then(|| snapshot.with_restore_marker()).transpose()
    }

    /// Adds a restore marker without an ID, so that each restore generates its own. If the directory already has a
    /// marker, its minimum revision and sequence number carry over.
    fn with_restore_marker(mut self) -> Result<Self, BackupError> {
        let path = self.directory.join(MARKER_NAME);
        let pending = files::read(&*self.disk, &path).map_err(failed(&path))?;
        let marker = Marker { id: None, ..pending.and_then(|bytes| Marker::parse(&bytes).ok()).unwrap_or_default() };
        self.add(Path::new(MARKER_NAME), Content::Generated(marker.to_string().into()));
        Ok(self)
    }

    fn add(&mut self, path: &Path, content: Content) {
        self.files.insert(path.display().to_string(), content);
    }

    fn list(&self, folder: &Path) -> Result<Vec<String>, BackupError> {
        let folder = self.directory.join(folder);
        match self.disk.list(&folder) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            names => names.map_err(failed(&folder)),
        }
    }

    fn add_folder(&mut self, folder: &Path, wanted: impl Fn(&str) -> bool) -> Result<(), BackupError> {
        for name in self.list(folder)?.iter().filter(|name| wanted(name)) {
            let path = self.directory.join(folder).join(name);
            let bytes = self.disk.open(&path, OpenMode::Read).and_then(|file| file.length()).map_err(failed(&path))?;
            self.add(&folder.join(name), Content::Stored(bytes));
        }
        Ok(())
    }

    /// Blobs never change and none is deleted meanwhile, so the folders hold every blob that the checkpoint names.
    fn add_blobs(&mut self) -> Result<(), BackupError> {
        let blobs = Paths::new(Path::new("")).blobs();
        for account in self.list(&blobs)?.iter().filter(|name| name.parse::<u64>().is_ok()) {
            self.add_folder(&blobs.join(account), |name| name.parse::<Cid>().is_ok())?;
        }
        Ok(())
    }

    /// Paths and lengths, in order of the paths.
    pub fn files(&self) -> impl Iterator<Item = (&str, u64)> {
        self.files.iter().map(|(path, content)| (path.as_str(), content.length()))
    }

    /// Reads up to `length` bytes of a file; fewer only at its end.
    /// # Errors
    /// `NotFound` for a path that is not in the snapshot, or the system's.
    pub fn read(&self, path: &str, offset: u64, length: u64) -> io::Result<Bytes> {
        let content = self.files.get(path).ok_or(io::ErrorKind::NotFound)?;
        let offset = offset.min(content.length());
        let length = length.min(content.length() - offset) as usize;
        if let Content::Generated(bytes) = content {
            return Ok(bytes.slice(offset as usize..offset as usize + length));
        }
        if let (Content::Exported(name, _), Some(export)) = (content, &self.export) {
            return export.read(name, offset, length as u64);
        }
        let mut bytes = vec![0; length];
        self.disk.open(&self.directory.join(path), OpenMode::Read)?.read_exact_at(&mut bytes, offset)?;
        Ok(bytes.into())
    }
}

impl Content {
    fn length(&self) -> u64 {
        match self {
            Self::Stored(length) | Self::Exported(_, length) => *length,
            Self::Generated(bytes) => bytes.len() as u64,
        }
    }
}

impl Drop for Snapshot {
    fn drop(&mut self) {
        if let Some(shared) = &self.running
            && let Err(error) = shared.blob_files.end_backup(|account, cid| shared.needs_blob_file(account, cid))
        {
            tracing::warn!(event = "blobs_not_removed", %error, "cannot remove unused blob files; the next start will retry");
        }
    }
}

fn checkpoint_failed(error: LinkError) -> BackupError {
    BackupError::Checkpoint(error.to_string())
}
