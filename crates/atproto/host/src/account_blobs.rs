//! Uploads, reads and expires an account's blobs, keeping each blob's bytes and its metadata row consistent.

use crate::blobs::{BlobError, BlobReader, KeepError, Kept, Stored, Upload};
use crate::error::Refused;
use crate::host::Host;
use crate::transaction::{Built, Submission, Transaction, run_transaction};
use highwater_node::pds::PdsState;
use highwater_pds::blob::{Blobs, Change, LIST_BYTES_MAX, TEMPORARY_MAX, empty_cid, media_type};
use highwater_pds::{AccountId, Caller, Draft, Fact, Micros};
use highwater_repo::Cid;
use std::collections::{BTreeMap, BTreeSet};

impl Host {
    /// Starts an upload of at most `bytes_max` bytes. The caller's credential is checked against the durable state now,
    /// and again when the upload ends.
    /// # Errors
    /// [`KeepError`].
    pub fn begin_blob(&self, caller: impl Into<Caller>, bytes_max: u64) -> Result<Upload, KeepError> {
        let caller = caller.into();
        let account = caller.account;
        let usage = self.state(|state| {
            let row = state.accounts.get(&account).ok_or(Refused::NoAccount)?;
            caller.authority.check(row).and_then(|()| row.may_upload()).map_err(Refused::from)?;
            Ok::<_, Refused>(state.blob_usage(account))
        })?;
        if usage.list_bytes > LIST_BYTES_MAX {
            return Err(KeepError::ListFull);
        }
        if usage.temporary >= TEMPORARY_MAX as u64 {
            return Err(KeepError::Temporary);
        }
        Ok(self.blob_files().begin(account, bytes_max)?.with_authority(caller.authority))
    }

    /// Finishes an upload and blocks until its bytes and row are durable. `declared_type` is the media type that the client
    /// declared.
    /// # Errors
    /// [`KeepError`]. Nothing is stored.
    pub fn keep_blob(&self, upload: Upload, declared_type: Option<&str>) -> Result<Kept, KeepError> {
        self.keep_blob_within(upload, declared_type, u64::MAX)
    }

    /// As [`Self::keep_blob`], unless the account's blobs would then exceed `quota` bytes.
    /// # Errors
    /// [`KeepError`].
    pub fn keep_blob_within(&self, upload: Upload, declared_type: Option<&str>, quota: u64) -> Result<Kept, KeepError> {
        self.keep(upload, quota, |head| media_type(head, declared_type))
    }

    /// `type_of` gives the media type from the blob's first bytes.
    pub(crate) fn keep(
        &self,
        upload: Upload,
        quota: u64,
        type_of: impl Fn(&[u8]) -> String,
    ) -> Result<Kept, KeepError> {
        let authority = upload.authority().clone();
        if upload.bytes() == 0 {
            return self.keep_empty(Caller { account: upload.account(), authority }, type_of(&[]));
        }
        let stored = self.blob_files().store(upload)?;
        let Stored { account, cid, bytes, .. } = stored;
        let logged = self.shared.log_blob_file(account, cid, bytes);
        let removed = self.blob_files().finish_upload(&stored, || self.shared.needs_blob_file(account, &cid));
        let upload = logged?;
        let row =
            run_transaction(&self.shared, &Caller { account, authority }, Refused::NoAccount, |open_transaction| {
                if open_transaction.row().standing.erased {
                    return Err(highwater_pds::Refused::Erased.into());
                }
                open_transaction.row().may_upload()?;
                let (known, used) = stored_bytes(open_transaction, &cid);
                if !known && used.saturating_add(bytes) > quota {
                    return Ok(Built::nothing(open_transaction, Err(KeepError::Quota(quota))));
                }
                // A repeated upload must sort after every reference so far, even if revisions are ahead of the clock.
                let after_head = open_transaction.row().head.filter(|_| known).map_or(0, |head| head.rev.micros() + 1);
                let (at, media_type) = (open_transaction.at.max(Micros(after_head)), type_of(&stored.head));
                let draft = Draft::new(open_transaction.at)
                    .fact(Fact::Blob(account, Change::Uploaded { cid, bytes, media_type, at }));
                Ok(Built { draft, submission: Submission::default(), output: Ok(()) })
            });
        let row = self.shared.storage.wait(row);
        // A blob that records already refer to keeps the media type they name.
        let kept = self.state(|state| state.blobs.get(&account)?.0.get(&cid).map(|blob| blob.media_type.clone()));
        self.shared.end_upload(upload);
        row??;
        removed?;
        let media_type = kept.unwrap_or_else(|| type_of(&stored.head));
        Ok(Kept { cid, bytes, media_type })
    }

    /// An empty blob has a row, but no file or object.
    fn keep_empty(&self, caller: Caller, media_type: String) -> Result<Kept, KeepError> {
        let (account, cid) = (caller.account, empty_cid());
        let stated = self.state(|state| {
            let blob = state.blobs.get(&account)?.public(&cid).filter(|blob| blob.is_uploaded())?;
            Some(blob.media_type.clone())
        });
        let media_type = stated.unwrap_or(media_type);
        let change = Change::Uploaded { cid, bytes: 0, media_type: media_type.clone(), at: self.now() };
        self.wait(self.fact(caller, Fact::Blob(account, change)))?;
        Ok(Kept { cid, bytes: 0, media_type })
    }

    /// Opens a public blob and returns its reader, size and media type, or `None` if it does not exist.
    /// # Errors
    /// [`BlobError`].
    pub fn open_blob(&self, account: AccountId, cid: &Cid) -> Result<Option<(BlobReader, u64, String)>, BlobError> {
        let public = || {
            self.state(|state| {
                state
                    .blobs
                    .get(&account)?
                    .public(cid)
                    .filter(|blob| !blob.is_awaited())
                    .map(|blob| (blob.bytes, blob.media_type.clone()))
            })
        };
        let Some((bytes, media_type)) = public() else { return Ok(None) };
        match self.shared.open_blob(account, *cid, bytes) {
            Ok(reader) => Ok(Some((reader, bytes, media_type))),
            // The last referring record may just have been deleted. The file is lost only if its row still exists.
            Err(BlobError::Missing) if public().is_none() => Ok(None),
            Err(BlobError::Missing) => Err(BlobError::Lost(*cid)),
            Err(error) => Err(error),
        }
    }

    /// Lists referenced blobs whose files are missing, starting after `after`. Each comes with the key of one record
    /// that refers to it. Uploading such a blob again repairs it.
    /// # Errors
    /// I/O errors.
    pub fn missing_blobs(
        &self,
        account: AccountId,
        after: Option<Cid>,
        limit: usize,
    ) -> Result<Vec<(Cid, String)>, BlobError> {
        let public = |blobs: &highwater_pds::blob::Blobs| blobs.list(after, None).copied().collect::<BTreeSet<Cid>>();
        let mut before = self.state(|state| state.blobs.get(&account).map(public)).unwrap_or_default();
        before.remove(&empty_cid());
        let files = self.blob_files().names_of(account)?;
        let unstored = |machine: &PdsState, _: &highwater_store::Store| {
            Vec::from_iter(before.iter().copied().filter(|cid| machine.blob_object(account, cid).is_none()))
        };
        let before = self.shared.storage.inspect(unstored).unwrap_or_default();
        // Report only blobs that had a row both before and after the directory listing, to exclude concurrent uploads
        // and deletions.
        Ok(self.state(|state| {
            let Some(blobs) = state.blobs.get(&account) else { return Vec::new() };
            let lost = before.iter().filter(|cid| !files.contains(&cid.to_string()));
            let named = lost.filter_map(|cid| Some((*cid, blobs.public(cid)?.records.keys().next()?.clone())));
            named.take(limit).collect()
        }))
    }

    /// Deletes unreferenced blobs older than `lifetime_seconds` in all accounts. Blocks, and returns the number
    /// deleted.
    ///
    /// A blob that is referenced or uploaded again concurrently is kept if that transaction comes first.
    /// # Errors
    /// The first error. The remaining accounts are still processed.
    pub fn expire_blobs(&self, now: Micros, lifetime_seconds: u64) -> Result<u64, Refused> {
        let expired = |blobs: &Blobs| blobs.expired(now, lifetime_seconds);
        let accounts: Vec<AccountId> = self.state(|state| {
            state.blobs.iter().filter(|(_, blobs)| !expired(blobs).is_empty()).map(|(account, _)| *account).collect()
        });
        let (mut count, mut result) = (0, Ok(()));
        for account in accounts {
            let done = run_transaction(&self.shared, &account.into(), Refused::NoAccount, |open_transaction| {
                // Check again inside the transaction: a new upload may have reset a blob's age.
                let expired = expired(&open_transaction.blobs());
                let removed = expired.iter().map(|cid| Fact::Blob(account, Change::Removed(*cid)));
                let draft = removed.fold(Draft::new(open_transaction.at), Draft::fact);
                Ok(Built { draft, submission: Submission::default(), output: expired.len() as u64 })
            });
            match done.wait() {
                Ok(removed) => count += removed,
                Err(refused) => result = result.and(Err(refused)),
            }
        }
        crate::slot::lock(&self.shared.stats).blobs_expired += count;
        result.map(|()| count)
    }
}

/// Whether the account has this blob, and the size of all its blobs. Uploads that are not durable yet count too.
fn stored_bytes(open_transaction: &Transaction<'_>, wanted: &Cid) -> (bool, u64) {
    open_transaction.with_blobs(|blobs, usage, pending| {
        let is_stored = |cid: &Cid| blobs.0.get(cid).is_some_and(|blob| !blob.is_awaited());
        let new = BTreeMap::from_iter(pending.iter().filter_map(|change| match change {
            Change::Uploaded { cid, bytes, .. } if !is_stored(cid) => Some((cid, *bytes)),
            _ => None,
        }));
        (is_stored(wanted) || new.contains_key(wanted), usage.stored_bytes + new.values().sum::<u64>())
    })
}
