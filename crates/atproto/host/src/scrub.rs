//! Reads everything a running PDS stores, to find corruption while a good backup still exists.

pub use crate::types::Scrub;

use crate::blobs::BlobError;
use crate::host::Host;
use crate::slot::lock;
use highwater_disk::OpenMode;
use highwater_pds::AccountId;
use highwater_repo::Cid;
use highwater_store::ScrubCursor;

/// Bytes planned at a time under the store's lock.
const SLICE_BYTES: u64 = 4 << 20;
/// Faults that the status lists; the log has all of them.
const LISTED_MAX: usize = 256;

impl Scrub {
    fn report(&mut self, fault: String) {
        tracing::error!(event = "pds_scrub_fault", fault, "PDS data is corrupt on disk; restore it from a backup");
        self.faults += 1;
        if self.listed.len() < LISTED_MAX {
            self.listed.push(fault);
        }
    }
}

impl Host {
    /// Verifies the index, the data files and every blob, bypassing the page cache. `pace` gets the size of each read and may
    /// sleep. Once it returns `false`, the scrub ends with `None`.
    pub fn scrub(&self, pace: &mut dyn FnMut(u64) -> bool) -> Option<Scrub> {
        let (shared, mut scrub, mut faults) = (&self.shared, Scrub::default(), Vec::new());
        let index = lock(&shared.store).plan_index_scrub();
        scrub.bytes += shared.reader.scrub_index(&index, pace, &mut faults);
        let mut next = Some(ScrubCursor::default());
        while let Some(from) = next {
            let slice = lock(&shared.store).plan_scrub(from, SLICE_BYTES);
            let read = shared.reader.scrub(&slice, pace, &mut faults);
            (scrub.bytes, next) = (scrub.bytes + read.bytes, read.next);
            for fault in faults.drain(..) {
                scrub.report(format!("{}, byte {}: {}", fault.path.display(), fault.position, fault.what));
            }
            pace(0).then_some(())?;
        }
        let accounts: Vec<AccountId> = shared.state().blobs.keys().copied().collect();
        for account in accounts {
            let blobs = shared.state().blobs.get(&account).cloned().unwrap_or_default();
            for (cid, blob) in blobs.0.into_iter().filter(|(_, blob)| !blob.is_awaited()) {
                pace(blob.bytes).then_some(())?;
                scrub.bytes += blob.bytes;
                // The blob may have been deleted since it was listed.
                if let Err(error) = self.scrub_blob(account, cid, blob.bytes)
                    && shared.holds_blob(account, &cid)
                {
                    scrub.report(format!("{}: {error}", shared.paths.blob(account, &cid).display()));
                }
            }
        }
        scrub.ended_ms = shared.clock.wall().0;
        lock(&shared.stats).scrub = Some(scrub.clone());
        Some(scrub)
    }

    fn scrub_blob(&self, account: AccountId, cid: Cid, bytes: u64) -> Result<(), BlobError> {
        let mut reader = self.shared.blob_files.open(account, cid, bytes)?;
        self.shared.disk.open(&self.shared.paths.blob(account, &cid), OpenMode::Read)?.forget_cached(0, bytes)?;
        while reader.read()?.is_some() {}
        Ok(())
    }

    /// The last complete scrub since the start.
    #[must_use]
    pub fn last_scrub(&self) -> Option<Scrub> {
        lock(&self.shared.stats).scrub.clone()
    }
}
