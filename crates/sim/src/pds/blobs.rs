//! Checks that the simulated PDS keeps every blob whose upload it acknowledged. Each blob gets a record of its own that
//! refers to it, and is deleted with that record.

use super::blob_model::Blob;
use super::clients::Clients;
use crate::invariants::{Checked, Invariant, hold};
use crate::trace::Trace;
use highwater_base::Random as _;
use highwater_host::Host;

impl Clients {
    /// Refers to a blob that has no record, or sometimes deletes a blob's record.
    pub(super) fn write_blob_record(&mut self, trace: &mut Trace) -> Checked {
        let index = self.random.below(self.blobs.0.len() as u64) as usize;
        let Some(blob) = self.blobs.0.get(index).cloned().filter(|_| self.serving().is_some()) else { return Ok(()) };
        if !self.accounts[&blob.account].projected_state().records.contains_key(&blob.path()) {
            return self.refer_to(&blob);
        }
        if self.random.below(3) > 0 {
            return Ok(());
        }
        trace.count("blob released");
        self.blobs.0[index].is_released = true;
        self.put(blob.account, &blob.rkey(), None)
    }

    /// Gives every blob a record, so that it can be downloaded.
    pub(super) fn refer_to_all_blobs(&mut self) -> Checked {
        self.blobs.0.clone().iter().try_for_each(|blob| self.refer_to(blob))
    }

    fn refer_to(&mut self, blob: &Blob) -> Checked {
        if blob.is_released { Ok(()) } else { self.put(blob.account, &blob.rkey(), Some(blob.record())) }
    }

    /// Checks that each blob has its bytes if a record refers to it, and otherwise its row. No request may be pending.
    pub(super) fn check_blobs(&self, host: &Host, trace: &mut Trace) -> Checked {
        for blob in &self.blobs.0 {
            let (account, cid) = (&self.accounts[&blob.account].settled, blob.kept.cid);
            if account.standing.erased {
                continue;
            }
            if account.records.contains_key(&blob.path()) {
                trace.count("blob downloaded");
                let downloaded = blob.download(host).map(|bytes| bytes == blob.bytes);
                hold(Invariant::BlobsAreReadable, downloaded == Ok(true), || format!("{cid} matches: {downloaded:?}"))?;
            } else if !blob.is_released {
                let has_row =
                    host.state(|state| state.blobs.get(&blob.account).is_some_and(|blobs| blobs.0.contains_key(&cid)));
                hold(Invariant::BlobsAreReadable, has_row, || format!("{cid} of account {} is gone", blob.account.0))?;
            }
        }
        Ok(())
    }
}
