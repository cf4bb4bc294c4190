//! Downloads an offloaded data file from the object store, so that it can be compacted. This is called a *recall*.

use super::marker::{Marker, temporary_path};
use super::upload::{CHUNK_BYTES, MoveError};
use super::{RemoteLocation, cause};
use crate::reader::StoreReader;
use crate::scrub::Pace;
use highwater_disk::{File, OpenMode};
use std::io;

impl StoreReader {
    /// Downloads a data file so that it can be compacted, and returns its size. `None` if it is not offloaded or no
    /// longer referenced. Its object stays until the file is deleted.
    ///
    /// Run only one move, recall or erasure per store at a time.
    /// # Errors
    /// [`MoveError`]. The file stays offloaded.
    pub fn recall(&self, file: u32, pace: Pace<'_>) -> Result<Option<u64>, MoveError> {
        let files = &self.files;
        let Some(cold) = files.cold(file).filter(|cold| cold.moved && files.is_referenced(file)) else {
            return Ok(None);
        };
        let marker_path = super::marker::path(&files.directory, file);
        let marker = Marker::read(&*files.disk, &files.directory, files.owner, file)
            .map_err(|error| MoveError::Io { path: marker_path, source: io::Error::other(error) })?;
        let object = files.object(file, &cold)?;
        let failed = files.tier_error(file, &cold);
        let path = files.path(file);
        let temporary = temporary_path(&files.directory, file);
        let io = |source| MoveError::Io { path: path.clone(), source };

        let local = files.disk.open(&temporary, OpenMode::Create).map_err(io)?;
        local.set_length(0).map_err(io)?;
        let mut hasher = blake3::Hasher::new();
        let mut at = 0;
        let mut chunk = Vec::new();
        while at < cold.bytes {
            let length = CHUNK_BYTES.min(cold.bytes - at);
            if !pace(length) {
                return Err(MoveError::Stopped);
            }
            chunk.resize(length as usize, 0);
            let read = object.read_at(&mut chunk, at).map_err(|error| match cause(&error) {
                Some(cause) => failed(cause.clone()),
                None => io(error),
            })?;
            hasher.update(&chunk[..read]);
            local.write_at(&chunk[..read], at).map_err(io)?;
            at += length;
        }
        if *hasher.finalize().as_bytes() != marker.digest {
            drop(files.disk.remove(&temporary));
            return Err(MoveError::Differs(files.object_url(file, &cold)));
        }
        local.sync_all().map_err(io)?;
        files.disk.rename(&temporary, &path).map_err(io)?;
        files.disk.sync_directory(&files.directory).map_err(io)?;
        // Until this marker is synced, the local file is redundant and an open removes it.
        let back = RemoteLocation { bytes: 0, moved: false, ..cold };
        files.write_marker(file, back, [0; blake3::OUT_LEN])?;
        files.set_cold(file, back);
        files.note_recalled();
        Ok(Some(cold.bytes))
    }
}
