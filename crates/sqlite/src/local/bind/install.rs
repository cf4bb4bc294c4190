//! The file operations that bind and restore share: check the path, start the commit log, and rename files into place.

use super::{BindError, BoundStream, Lineage};
use crate::formats::meta::{Meta, MetaFile};
use crate::local::engine::open::{bytes_of, remove_if_exists};
use crate::local::engine::{Binding, Layout, LogPosition};
use crate::local::log::{SEGMENT_HEADER_BYTES, SegmentHeader, create_segment};
use highwater_disk::{Disk, File, OpenMode};
use std::io;
use std::sync::Arc;

/// Removes the leftovers of an interrupted attempt. The folder must be locked.
pub(super) fn clear(disk: &dyn Disk, layout: &Layout) -> io::Result<()> {
    clear_log(disk, layout)?;
    remove_if_exists(disk, &layout.database_new)
}

/// Like [`clear`], but keeps the database file of an interrupted restore.
pub(super) fn clear_log(disk: &dyn Disk, layout: &Layout) -> io::Result<()> {
    for path in [&layout.meta_new, &layout.record_new, &layout.wal] {
        remove_if_exists(disk, path)?;
    }
    for name in disk.list(&layout.log)? {
        disk.remove(&layout.log.join(name))?;
    }
    Ok(())
}

/// Removes the locked folder of a database that is not bound.
pub(super) fn remove_folder(disk: &dyn Disk, layout: &Layout) -> io::Result<()> {
    clear(disk, layout)?;
    remove_if_exists(disk, &layout.download())?;
    remove_if_exists(disk, &layout.lock)?;
    // A folder that holds anything else stays.
    drop(disk.remove_directory(&layout.log).and_then(|()| disk.remove_directory(&layout.folder)));
    Ok(())
}

/// Rejects a directory, device, pipe or link cycle. Some look like an empty file and would be replaced.
pub(crate) fn require_regular_file(layout: &Layout) -> Result<(), BindError> {
    if layout.database.symlink_metadata().is_ok_and(|found| !found.is_file()) {
        let path = layout.database.display().to_string();
        return Err(BindError::NotADatabase { path, why: "it is not a regular file".into() });
    }
    Ok(())
}

/// Rejects a path where a new database would replace data, or where SQLite would apply another database's journal to it.
pub(crate) fn require_vacant(disk: &dyn Disk, layout: &Layout) -> Result<(), BindError> {
    let io_error = BindError::io(layout);
    require_regular_file(layout)?;
    if bytes_of(disk, &layout.database).map_err(&io_error)? > 0 {
        return Err(BindError::Exists { path: layout.database.display().to_string() });
    }
    for path in [layout.meta.clone(), layout.sidecar("-wal"), layout.sidecar("-journal"), layout.sidecar("-shm")] {
        if disk.exists(&path).map_err(&io_error)? {
            return Err(BindError::Leftover { path: path.display().to_string() });
        }
    }
    Ok(())
}

/// The binding of a log to its stream.
pub(super) fn new_binding(stream: &BoundStream, page_size: u32, lineage: Lineage) -> Binding {
    Binding {
        url: stream.url.clone(),
        incarnation: stream.incarnation,
        cluster_id: stream.cluster_id.clone(),
        protocol: stream.protocol,
        page_size,
        lineage,
    }
}

/// A random ID for a new commit log: 128 bits of the system's entropy.
pub(crate) fn random_lineage() -> io::Result<Lineage> {
    let mut bytes = [0u8; 16];
    highwater_disk::system::fill_random(&mut bytes)?;
    Ok(bytes)
}

/// The first segment of a new log, and what was written to it.
pub(super) struct FirstSegment {
    file: Arc<dyn File>,
    /// The end of the log.
    pub end: LogPosition,
}

impl FirstSegment {
    pub(super) fn create(disk: &dyn Disk, layout: &Layout, lineage: [u8; 16], first_lsn: u64) -> io::Result<Self> {
        let header = SegmentHeader { lineage, position: LogPosition(0), first_lsn };
        Ok(Self { file: create_segment(disk, layout, &header)?, end: LogPosition(0) })
    }

    pub(super) fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_at(bytes, SEGMENT_HEADER_BYTES + self.end.0)?;
        self.end = self.end.plus(bytes.len() as u64);
        Ok(())
    }

    /// Makes the log and all names on the way to it durable.
    pub(super) fn sync(&self, disk: &dyn Disk, layout: &Layout) -> io::Result<()> {
        self.file.sync_data()?;
        disk.sync_directory(&layout.log)?;
        disk.sync_directory(&layout.folder)?;
        disk.sync_directory(&layout.parent())
    }
}

/// Commits the binding by renaming `meta` into place. The log and the database file (possibly still `database.new`)
/// must be durable.
pub(super) fn commit(disk: &dyn Disk, layout: &Layout, meta: &Meta) -> Result<(), BindError> {
    let io_error = BindError::io(layout);
    remove_if_exists(disk, &layout.download()).map_err(&io_error)?;
    let file = disk.open(&layout.meta_new, OpenMode::Create).map_err(&io_error)?;
    MetaFile::create(file, meta).map_err(&io_error)?;
    disk.rename(&layout.meta_new, &layout.meta).map_err(&io_error)?;
    disk.sync_directory(&layout.folder).map_err(&io_error)?;
    if disk.exists(&layout.database_new).map_err(&io_error)? {
        disk.rename(&layout.database_new, &layout.database).map_err(&io_error)?;
        disk.sync_directory(&layout.parent()).map_err(&io_error)?;
    }
    Ok(())
}
