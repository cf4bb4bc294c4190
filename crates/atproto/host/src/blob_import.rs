//! Migrates blobs from the old on-disk format (layout 1), which kept each in its own file, into the node's replicated
//! store. The PDS keeps serving meanwhile.
//!
//! The PDS's Raft group gets further replicas only after that, once it is recorded as *ready*.

use crate::blobs::BlobError;
use crate::error::CommitError;
use crate::shared::Shared;
use highwater_node::pds::{Command, Identity, Lineage, Space};
use highwater_pds::AccountId;
use highwater_pds::blob::Blobs;
use highwater_repo::Cid;
use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::Ordering;

/// Progress is logged once per this many blob files.
const FILES_PER_REPORT: usize = 1_000;

/// Imports every file, and then records that the group is ready. After a failure it can run again.
pub(crate) fn run(shared: &Shared) {
    let finished = import_all(shared).and_then(|()| shared.record_ready().map_err(interrupted));
    match finished {
        Ok(()) => shared.is_ready.store(true, Ordering::Release),
        Err(_) if shared.queue.is_closing() => {}
        Err(error) => tracing::warn!(
            event = "blobs_not_imported",
            %error,
            "cannot move blob files into the PDS store, so the PDS is not replicated yet; retrying"
        ),
    }
}

fn interrupted(why: CommitError) -> BlobError {
    BlobError::Io(io::Error::other(why))
}

fn import_all(shared: &Shared) -> Result<(), BlobError> {
    let rows = shared.blobs_in_files().ok_or_else(|| interrupted(CommitError::NotLeader))?;
    let total = rows.values().map(|blobs| blobs.0.len()).sum::<usize>();
    let files = rows.iter().flat_map(|(account, blobs)| blobs.0.iter().map(|(cid, blob)| (*account, *cid, blob.bytes)));
    for (done, (account, cid, bytes)) in files.enumerate() {
        if shared.queue.is_closing() {
            return Err(interrupted(CommitError::NotLeader));
        }
        if done.is_multiple_of(FILES_PER_REPORT) {
            tracing::info!(event = "blobs_importing", done, total, "moving blob files into the PDS store");
        }
        match import_file(shared, account, cid, bytes) {
            // The blob was deleted meanwhile, or startup has reported its loss.
            Ok(()) | Err(BlobError::Missing) => {}
            Err(error @ BlobError::Damaged(_)) => {
                tracing::error!(event = "blob_corrupt", account = account.0, %error, "a blob file is not imported");
            }
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

fn import_file(shared: &Shared, account: AccountId, cid: Cid, bytes: u64) -> Result<(), BlobError> {
    let upload = shared.log_blob_file(account, cid, bytes)?;
    shared.end_upload(upload);
    if shared.needs_blob_file(account, &cid) {
        return Err(BlobError::Full);
    }
    // A node embedded in the PDS has no threads of its own, so run its checkpoints here, or the import fills its WAL.
    if let Some(link) = shared.storage.link() {
        link.maintain(shared.clock.monotonic());
    }
    shared.blob_files.remove_if_unused(account, cid, || false)
}

impl Shared {
    /// The metadata of the blobs whose bytes are not in the store. `None` once this node no longer leads the PDS.
    pub(crate) fn blobs_in_files(&self) -> Option<BTreeMap<AccountId, Blobs>> {
        let mut rows = self.state().blobs.clone();
        for (account, blobs) in &mut rows {
            // One account at a time, because the node waits meanwhile.
            self.storage.inspect(|machine, _| {
                blobs.0.retain(|cid, blob| !blob.is_awaited() && machine.blob_object(*account, cid).is_none());
            })?;
        }
        Some(rows)
    }

    /// Records the settings that other nodes need, and that replicas may be added.
    pub(crate) fn record_ready(&self) -> Result<(), CommitError> {
        let group = self.storage.inspect(|machine, _| machine.group.clone()).ok_or(CommitError::NotLeader)?;
        let identity = Identity { zone: self.zone.to_string(), key: self.sealer.as_ref().map(|sealer| sealer.id()) };
        if group.is_ready && group.identity.as_ref() == Some(&identity) {
            return Ok(());
        }
        let lineage = if group.lineage == Lineage::NONE { Lineage::new(self.random_u64()) } else { group.lineage };
        let ready = Command::Ready(lineage, identity);
        self.propose(|| vec![ready.entry(&[])], Space::Urgent)
    }
}
