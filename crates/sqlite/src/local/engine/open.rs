//! Opens a bound database. Recovery finishes before SQLite sees the file.
//!
//! The order matters: take the process lock, validate the log and the file, make the log durable, apply it to the file,
//! and update `meta` last. After a crash at any step, recovery starts over.

use crate::formats::meta::{Checkpoint, FINGERPRINT_HEADER_BYTES, Fingerprint, Meta, MetaError, MetaFile};
use crate::formats::record::{Event, pages_of};
use crate::local::engine::apply::Applier;
use crate::local::engine::checked::{UNKNOWN, checksum};
use crate::local::engine::file_locks::{Locks, lock_database, lock_process};
use crate::local::engine::pages::PageTable;
use crate::local::engine::{Layout, OpenError, dry_run};
use crate::local::log::{Log, ScanError, Scanned, is_out_of_descriptors, read_records_onto, scan};
use crate::local::shared::leftover_checksums;
use highwater_disk::{Disk, File, OpenMode};
use std::io;
use std::path::Path;
use std::sync::Arc;

/// The locks, files and log of a recovered database, from which an engine is built.
pub(super) struct Opened {
    pub layout: Layout,
    pub locks: Locks,
    pub database: Arc<dyn File>,
    pub meta_file: MetaFile,
    pub meta: Meta,
    pub log: Log,
}

pub(super) fn open(disk: &Arc<dyn Disk>, path: &Path) -> Result<Opened, OpenError> {
    let layout = bound(&**disk, path)?;
    let process = lock_process(&**disk, &layout)?;
    recover(disk, layout, process)
}

/// Sees each event of the log that recovery replays, and the database file just before the event is written to it.
pub(crate) type Observer<'a> = &'a mut dyn FnMut(&Event<'_>, &dyn File) -> io::Result<()>;

/// Writes every logged commit of a closed database into its file.
pub(crate) fn recover_closed(disk: &Arc<dyn Disk>, path: &Path, observer: Observer<'_>) -> Result<(), OpenError> {
    let layout = bound(&**disk, path)?;
    let process = lock_process(&**disk, &layout)?;
    recover_observed(disk, layout, process, observer).map(drop)
}

pub(crate) fn bound(disk: &dyn Disk, path: &Path) -> Result<Layout, OpenError> {
    let layout = Layout::of(path);
    if !disk.exists(&layout.meta).map_err(OpenError::io(&layout))? {
        return Err(OpenError::NotBound { path: layout.database.display().to_string() });
    }
    Ok(layout)
}

/// Recovers the database. `process` is its lock file, locked exclusively.
pub(super) fn recover(disk: &Arc<dyn Disk>, layout: Layout, process: Arc<dyn File>) -> Result<Opened, OpenError> {
    recover_observed(disk, layout, process, &mut |_, _| Ok(()))
}

fn recover_observed(
    disk: &Arc<dyn Disk>,
    layout: Layout,
    process: Arc<dyn File>,
    observer: Observer<'_>,
) -> Result<Opened, OpenError> {
    let io_error = OpenError::io(&layout);
    let (meta_file, meta) = open_meta(&**disk, &layout)?;
    if meta_file.is_fresh() {
        // The process that bound it may have died before syncing the directory entry of `meta`.
        disk.sync_directory(&layout.folder).map_err(&io_error)?;
    }
    find_database(&**disk, &layout, &meta)?;
    let (guard, slot) = lock_database(&**disk, &layout)?;
    let locks = Locks { process, database: guard, slot };
    let database = disk.open(&layout.database, OpenMode::Write).map_err(&io_error)?;

    let recovery = Recovery { disk: &**disk, layout: &layout };
    let (meta_file, meta, log) = recovery.run(disk, &database, meta_file, meta, observer)?;
    remove_if_exists(&**disk, &layout.wal).map_err(&io_error)?;
    if let Some(reason) = meta.stop {
        // Report the reset only now, so that a copy of the file contains every logged commit.
        return Err(OpenError::Reset { reason, url: meta.binding.url });
    }
    Ok(Opened { layout, locks, database, meta_file, meta, log })
}

pub(crate) fn open_meta(disk: &dyn Disk, layout: &Layout) -> Result<(MetaFile, Meta), OpenError> {
    let wrap = |error| OpenError::Meta { path: layout.meta.display().to_string(), error };
    let file = disk.open(&layout.meta, OpenMode::Write).map_err(|error| {
        if is_out_of_descriptors(&error) { OpenError::io(layout)(error) } else { wrap(MetaError::Io(error)) }
    })?;
    MetaFile::open(file).map_err(wrap)
}

/// Finishes the last step of a bind or a restore if it was interrupted.
fn find_database(disk: &dyn Disk, layout: &Layout, meta: &Meta) -> Result<(), OpenError> {
    let io_error = OpenError::io(layout);
    let unfinished = disk.exists(&layout.database_new).map_err(&io_error)?;
    // Bind and restore replace an empty file.
    let placeholder = unfinished && bytes_of(disk, &layout.database).map_err(&io_error)? == 0;
    if !placeholder && disk.exists(&layout.database).map_err(&io_error)? {
        return Ok(());
    }
    if !unfinished {
        let path = layout.database.display().to_string();
        return Err(OpenError::Missing { path, url: meta.binding.url.clone() });
    }
    disk.rename(&layout.database_new, &layout.database).map_err(&io_error)?;
    disk.sync_directory(&layout.parent()).map_err(&io_error)
}

/// A journal next to a bound database comes from stock SQLite. Ours are inside the folder.
fn reject_foreign_journals(disk: &dyn Disk, layout: &Layout, meta: &Meta) -> Result<(), OpenError> {
    for suffix in ["-wal", "-journal"] {
        if is_hot(disk, &layout.sidecar(suffix)).map_err(OpenError::io(layout))? {
            return Err(OpenError::Foreign {
                path: layout.database.display().to_string(),
                what: format!("it left {}", layout.sidecar(suffix).display()),
                url: meta.binding.url.clone(),
            });
        }
    }
    Ok(())
}

/// Whether SQLite might apply this journal or `-wal`. `journal_mode=PERSIST` leaves a journal with a zeroed header, which it ignores.
pub(crate) fn is_hot(disk: &dyn Disk, journal: &Path) -> io::Result<bool> {
    let mut first = [0];
    match disk.open(journal, OpenMode::Read) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        file => file?.read_at(&mut first, 0).map(|_| first != [0]),
    }
}

/// Bytes of a file, 0 if there is none.
pub(crate) fn bytes_of(disk: &dyn Disk, path: &Path) -> io::Result<u64> {
    match disk.open(path, OpenMode::Read) {
        Ok(file) => file.length(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
        Err(error) => Err(error),
    }
}

/// Removes a file that may not be there.
pub(crate) fn remove_if_exists(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    match disk.remove(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

/// The database file's fingerprint.
pub(crate) fn fingerprint(file: &dyn File) -> io::Result<Fingerprint> {
    let mut header = [0; FINGERPRINT_HEADER_BYTES];
    file.read_at(&mut header, 24)?;
    Ok(Fingerprint { length: file.length()?, header, modified_ns: file.modified_ns()? })
}

pub(crate) struct Recovery<'a> {
    pub disk: &'a dyn Disk,
    pub layout: &'a Layout,
}

impl Recovery<'_> {
    /// Brings file, log and `meta` to the end of the log.
    fn run(
        &self,
        disk: &Arc<dyn Disk>,
        database: &Arc<dyn File>,
        mut meta_file: MetaFile,
        meta: Meta,
        observer: Observer<'_>,
    ) -> Result<(MetaFile, Meta, Log), OpenError> {
        let io_error = OpenError::io(self.layout);
        let scanned = self.scan(&meta)?;
        let end = scanned.index.end();
        let from = meta.checkpoint;
        let target = scanned.index.checkpoint_at(end).unwrap_or(from);
        let target = if end == from.position { from } else { target };
        let changed = self.check(&**database, &meta, &scanned)?;
        remove_if_exists(self.disk, &self.layout.shared()).map_err(&io_error)?;
        let segments = scanned.segments.clone();
        let replay = end > from.position;
        if !scanned.obsolete.is_empty() {
            // The save that made them obsolete may not have been synced before the process died.
            meta_file.sync().map_err(&io_error)?;
        }
        let log = Log::open(disk.clone(), self.layout, meta.binding.lineage, scanned).map_err(&io_error)?;
        let mut next = meta.clone();
        // A file that changed may have the wrong length, even if there is nothing to replay.
        if replay || changed {
            let page_size = meta.binding.page_size;
            let mut applier = Applier::new(database.clone(), page_size, from.pages).map_err(&io_error)?;
            let mut previous = pages_of(&**database);
            let range = (from.position, end);
            read_records_onto(self.disk, self.layout, &segments, range, &mut previous, &mut |event| {
                observer(&event, &**database)?;
                applier.event(&event)
            })
            .map_err(&io_error)?;
            applier.finish().map_err(&io_error)?;
            next.checkpoint = target;
        }
        next.fingerprint = Some(fingerprint(&**database).map_err(&io_error)?);
        next.unsynced = false;
        if next != meta {
            meta_file.save(&next, true).map_err(&io_error)?;
        }
        Ok((meta_file, next, log))
    }

    /// Whether the file changed since `meta` was saved. An error if the log does not explain the change.
    pub fn check(&self, database: &dyn File, meta: &Meta, scanned: &Scanned) -> Result<bool, OpenError> {
        reject_foreign_journals(self.disk, self.layout, meta)?;
        let boot_id = highwater_disk::system::boot_id(self.disk);
        // Without a boot ID, assume the worst.
        let lost_power = meta.unsynced && (boot_id.is_none() || meta.boot_id != boot_id);
        let changed =
            lost_power || meta.fingerprint != Some(fingerprint(database).map_err(OpenError::io(self.layout))?);
        if changed {
            self.verify(database, meta, scanned, lost_power)?;
        }
        Ok(changed)
    }

    pub fn scan(&self, meta: &Meta) -> Result<Scanned, OpenError> {
        let (position, lsn) = meta.scan_start();
        let base = if position == meta.checkpoint.position {
            meta.checkpoint
        } else {
            // The page count and checksum at this older position are unknown, and are never read.
            Checkpoint { position, lsn, pages: 0, checksum: 0 }
        };
        let corrupt = |damage| OpenError::Damaged {
            path: self.layout.database.display().to_string(),
            damage,
            url: meta.binding.url.clone(),
        };
        let scanned = scan(self.disk, self.layout, meta.binding.lineage, base, meta.durable_floor());
        let scanned = scanned.map_err(|error| match error {
            ScanError::Io(error) if is_out_of_descriptors(&error) => OpenError::io(self.layout)(error),
            damage => corrupt(damage),
        })?;
        let at = meta.checkpoint;
        if scanned.index.checkpoint_at(at.position).map(|found| (found.lsn, found.checksum))
            != Some((at.lsn, at.checksum))
        {
            return Err(corrupt(ScanError::Record {
                lsn: at.lsn,
                position: at.position,
                segment: self.layout.meta.display().to_string(),
                why: "the checkpoint in `meta` is not at a record boundary".into(),
            }));
        }
        Ok(scanned)
    }

    /// Computes what the database will be once the log is written over the file, before anything is written, and
    /// compares it with the checksum that the log carries.
    fn verify(&self, database: &dyn File, meta: &Meta, scanned: &Scanned, lost_power: bool) -> Result<(), OpenError> {
        let io_error = OpenError::io(self.layout);
        let mut table = PageTable::new(meta.binding.page_size, meta.checkpoint.pages, meta.checkpoint.checksum);
        let range = (meta.checkpoint.position, scanned.index.end());
        dry_run::advance(&mut table, meta.binding.page_size, database, &|previous, each| {
            read_records_onto(self.disk, self.layout, &scanned.segments, range, previous, each)
        })
        .map_err(&io_error)?;
        // The log would silently overwrite a change to one of its own pages.
        let expected = leftover_checksums(self.disk, &self.layout.shared(), meta.checkpoint.lsn);
        let mut index = 0;
        let mut overwritten = false;
        let found = table.scan(database, &mut |page| {
            overwritten |=
                expected.as_ref().is_some_and(|expected| ![UNKNOWN, checksum(page)].contains(&expected(index)));
            index += 1;
        });
        let repairable = found.map_err(&io_error)? == table.checksum();
        if repairable && !overwritten {
            return Ok(());
        }
        let what = if repairable {
            "after the application was killed; to discard the change, delete the file shm in its -highwater directory"
        } else if lost_power {
            "its checksum differs from the log's: the power failed while synchronous was OFF, or another program wrote it"
        } else {
            "its checksum differs from the log's"
        };
        let path = self.layout.database.display().to_string();
        Err(OpenError::Foreign { path, what: what.into(), url: meta.binding.url.clone() })
    }
}
