//! Writes the bytes of blobs to the Raft log in chunks, which puts them in the store, and reads them back from there.

use crate::blobs::{BlobError, BlobReader};
use crate::error::CommitError;
use crate::shared::{NOT_SERVING, Shared, StoreReadError};
use bytes::Bytes;
use highwater_node::pds::{Command, Space};
use highwater_pds::AccountId;
use highwater_repo::Cid;
use std::ops::Range;
use std::sync::Arc;

/// Bytes per log entry. One is in flight for each upload, so other writes wait for no more than that.
const CHUNK_BYTES: usize = 1 << 20;

impl Shared {
    /// Logs the bytes of a blob's file, and returns the ID of that upload. On an error the upload has ended.
    pub(crate) fn log_blob_file(&self, account: AccountId, cid: Cid, bytes: u64) -> Result<u64, BlobError> {
        let reader = self.blob_files.open(account, cid, bytes)?;
        let upload = self.random_u64() >> 3;
        let logged = self.log_chunks(upload, account, cid, reader);
        if logged.is_err() {
            self.end_upload(upload);
        }
        logged.map(|()| upload)
    }

    fn log_chunks(&self, upload: u64, account: AccountId, cid: Cid, mut reader: BlobReader) -> Result<(), BlobError> {
        let chunk_bytes = CHUNK_BYTES.min(self.options.log.segment_bytes as usize / 8);
        let mut offset = 0;
        let mut buffer = Vec::new();
        loop {
            while buffer.len() < chunk_bytes
                && let Some(read) = reader.read()?
            {
                buffer.extend_from_slice(&read);
            }
            if buffer.is_empty() {
                return Ok(());
            }
            let length = buffer.len().min(chunk_bytes);
            let command = Command::Chunk { upload, account: account.0, cid: cid.to_bytes().to_vec(), offset };
            match self.propose(|| vec![command.entry(&buffer[..length])], self.ordinary_space()) {
                Ok(()) => {}
                Err(CommitError::Full) => return Err(BlobError::Full),
                // Even if the chunk was committed, the blob does not exist before its row does.
                Err(CommitError::NotLeader | CommitError::Stopped(_)) => {
                    return Err(BlobError::Unavailable(NOT_SERVING));
                }
                Err(_) => return Err(BlobError::Unavailable("the PDS is busy")),
            }
            buffer.drain(..length);
            offset += length as u64;
        }
    }

    /// Closes an upload, unless committing the blob's row already did. If this fails, the next startup or leader does
    /// it.
    pub(crate) fn end_upload(&self, upload: u64) {
        let is_open = self.storage.inspect(|machine, _| machine.uploads().any(|open| open == upload));
        if is_open == Some(true) {
            drop(self.propose(|| vec![Command::EndUpload(upload).entry(&[])], Space::Urgent));
        }
    }

    /// Opens a blob whose expected size is `bytes`.
    pub(crate) fn open_blob(
        self: &Arc<Self>,
        account: AccountId,
        cid: Cid,
        bytes: u64,
    ) -> Result<BlobReader, BlobError> {
        let shared = Arc::clone(self);
        let from_store = move |offset, length| shared.read_blob(account, cid, offset..offset + length);
        let is_in_store = || {
            let found = self.storage.inspect(|machine, _| machine.blob_object(account, &cid).is_some());
            found.ok_or(BlobError::Unavailable(NOT_SERVING))
        };
        if is_in_store()? {
            return Ok(BlobReader::new(cid, bytes, from_store));
        }
        // The file may be imported at any moment.
        match self.blob_files.open(account, cid, bytes) {
            Ok(file) => Ok(file.with_fallback(from_store)),
            Err(BlobError::Missing) if is_in_store()? => Ok(BlobReader::new(cid, bytes, from_store)),
            Err(error) => Err(error),
        }
    }

    fn read_blob(&self, account: AccountId, cid: Cid, range: Range<u64>) -> Result<Bytes, BlobError> {
        // Uploading the same blob again gives it another object.
        for _ in 0..2 {
            let object = self.storage.inspect(|machine, _| machine.blob_object(account, &cid));
            let object = object.ok_or(BlobError::Unavailable(NOT_SERVING))?;
            match self.read(object.ok_or(BlobError::Missing)?, range.clone()) {
                Ok(chunk) => return Ok(chunk),
                Err(StoreReadError::Released) => {}
                Err(StoreReadError::Unavailable(why)) => return Err(BlobError::Unavailable(why)),
                Err(StoreReadError::Corrupt(_)) => break,
            }
        }
        Err(BlobError::Damaged(cid))
    }
}
