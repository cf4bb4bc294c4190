//! Reads exactly the bytes of a plan, for callers that verify them against a hash of their own.

use crate::data::{BLOCK_BYTES, BLOCK_HEADER_BYTES, BLOCK_PAYLOAD_BYTES};
use crate::extent::FileExtent;
use crate::plan::{Fragment, ReadPlan};
use crate::reader::StoreReader;
use bytes::Bytes;
use std::ops::Range;

impl StoreReader {
    /// Reads a plan without the rest of its blocks and frames, and so without checking their checksums.
    ///
    /// The bytes may be corrupt, or belong to other data if the plan is stale. If they fail the caller's check, or the
    /// result is `None`, [`Self::read`] gives the right bytes or the reason.
    #[must_use]
    pub fn read_unverified(&self, plan: &ReadPlan) -> Option<Bytes> {
        let mut bytes = Vec::with_capacity(plan.length() as usize);
        for fragment in &plan.fragments {
            match fragment {
                Fragment::File { extent, range } => self.append_unverified(extent, range, &mut bytes)?,
                Fragment::Log { source, within } => bytes.extend(self.log.read_unverified(*source, within.clone())?),
            }
        }
        Some(bytes.into())
    }

    fn append_unverified(&self, extent: &FileExtent, range: &Range<u64>, out: &mut Vec<u8>) -> Option<()> {
        let file = self.files.open(extent.file).ok()?;
        let payload = BLOCK_PAYLOAD_BYTES as u64;
        let mut from = range.start - extent.start;
        let to = range.end - extent.start;
        while from < to {
            let block = u64::from(extent.position) + from / payload * BLOCK_BYTES as u64;
            let within = from % payload;
            let length = (payload - within).min(to - from);
            let filled = out.len();
            out.resize(filled + length as usize, 0);
            file.read_exact_at(&mut out[filled..], block + BLOCK_HEADER_BYTES as u64 + within).ok()?;
            from += length;
        }
        Some(())
    }
}
