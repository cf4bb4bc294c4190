//! A consistent set of PDS files, held unchanged while a backup reads them.

use crate::backup::{BackupError, Note, encode_note, failed};
use crate::files;
use crate::host::Host;
use crate::layout::{Paths, encode_floor, encode_layout};
use crate::open::load;
use crate::options::Options;
use crate::shared::Shared;
use crate::slot::lock;
use bytes::Bytes;
use highwater_disk::{Disk, OpenMode, OverlayDisk};
use highwater_pds::State;
use highwater_pds::restore::{MARKER_NAME, Marker};
use highwater_repo::Cid;
use highwater_store::Pin;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Attempts to pin the store between two checkpoints.
const PIN_ATTEMPTS: usize = 16;

enum Content {
    /// This many bytes of the file on disk.
    Stored(u64),
    Generated(Bytes),
}

/// The files of a PDS backup, by their paths in the PDS directory.
pub struct Snapshot {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    files: BTreeMap<String, Content>,
    pub(crate) applied: u64,
    /// A running PDS, which deletes no blob while this exists.
    running: Option<Arc<Shared>>,
    _pin: Option<Pin>,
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
        // Read before the checkpoint: a floor above the backup's own numbers would look like a lost log.
        let floor = self.state(|state| state.sequence.ceiling());
        let pin = (0..PIN_ATTEMPTS).find_map(|_| self.checkpoint().map(|()| lock(&shared.store).pin()).transpose());
        let pin = pin.unwrap_or_else(|| Err("new checkpoints interrupted every attempt; retry the backup".into()));
        let pin = pin.map_err(BackupError::Checkpoint)?;
        for file in pin.files() {
            snapshot.add(&names.store().join(&file.name), Content::Stored(file.bytes));
        }
        snapshot.add_blobs()?;
        for (path, bytes) in [
            (names.floor(), encode_floor(floor)),
            (names.layout(), encode_layout(shared.sealer.as_ref().map(|sealer| sealer.id()))),
            (names.note(), encode_note(&Note { applied: pin.applied(), at: self.now().0 })),
        ] {
            snapshot.add(&path, Content::Generated(bytes.into()));
        }
        (snapshot.applied, snapshot._pin) = (pin.applied(), Some(pin));
        Ok(snapshot)
    }
}

impl Snapshot {
    fn new(disk: Arc<dyn Disk>, directory: &Path) -> Self {
        Self { disk, directory: directory.to_owned(), files: BTreeMap::new(), applied: 0, running: None, _pin: None }
    }

    /// A checkpoint of a running PDS, with a restore marker. `None` if the PDS was never used.
    /// # Errors
    /// [`BackupError`].
    pub fn of_running(host: &Host) -> Result<Option<Self>, BackupError> {
        host.state(is_used).then(|| host.snapshot()?.marked()).transpose()
    }

    /// The files of a PDS that nothing writes to, including its log, with a restore marker. `None` if it was never used.
    /// # Errors
    /// [`BackupError`].
    pub fn of_stopped(disk: Arc<dyn Disk>, directory: &Path) -> Result<Option<Self>, BackupError> {
        let overlay: Arc<dyn Disk> = Arc::new(OverlayDisk::new(Arc::clone(&disk)));
        let (mut snapshot, names) = (Self::new(disk, directory), Paths::new(Path::new("")));
        let top = [names.layout(), names.floor(), names.note()];
        snapshot.add_folder(&names.directory, |name| top.iter().any(|path| path == Path::new(name)))?;
        snapshot.add_folder(&names.store(), |name| name.starts_with("index-") || name.starts_with("data-"))?;
        snapshot.add_folder(&names.log(), |name| name == "state" || name.ends_with(".segment"))?;
        snapshot.add_blobs()?;
        // A directory that does not load is copied too; verifying the backup reports the fault.
        let loaded = || load(&overlay, &Paths::new(directory), &Options::new(directory, "localhost"), 0);
        let unused = snapshot.files.is_empty() || loaded().is_ok_and(|loaded| !is_used(&loaded.state));
        (!unused).then(|| snapshot.marked()).transpose()
    }

    /// Adds a marker without an ID, so that each restore draws its own. The limits of a pending marker carry over.
    fn marked(mut self) -> Result<Self, BackupError> {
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
        let mut bytes = vec![0; length];
        self.disk.open(&self.directory.join(path), OpenMode::Read)?.read_exact_at(&mut bytes, offset)?;
        Ok(bytes.into())
    }
}

impl Content {
    fn length(&self) -> u64 {
        match self {
            Self::Stored(length) => *length,
            Self::Generated(bytes) => bytes.len() as u64,
        }
    }
}

impl Drop for Snapshot {
    fn drop(&mut self) {
        if let Some(shared) = &self.running
            && let Err(error) = shared.blob_files.end_backup(|account, cid| shared.holds_blob(account, cid))
        {
            tracing::warn!(event = "blobs_not_removed", %error, "cannot remove unused blob files; the next start will retry");
        }
    }
}
