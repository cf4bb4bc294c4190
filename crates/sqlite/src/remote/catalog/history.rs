//! Lists a database's recent commits and writers, reading its stream from the end.

use super::stamps::StampSearch;
use super::{LastCommitSink, Stored, TAIL_BYTES, first_boundary};
use crate::formats::batch::{Boundary, ClaimNote, Commit, StreamReader, Until};
use crate::local::outbox::schema::Stamp;
use crate::remote::branch::lineage_prefix;
use highwater_base::{Millis, Offset};
use std::io;

/// Searches for earlier claims. Each reads up to `CLAIM_SEARCH_BYTES`.
const CLAIM_SEARCHES_MAX: usize = 4;
const WRITERS_MAX: usize = 100;

/// A copy of a database that has owned its stream.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Writer {
    /// The epoch of its latest claim.
    pub epoch: u64,
    /// The ID of its commit log, which its outbox sends as the source of each message.
    pub lineage: String,
    /// The server's time at that claim, if known.
    pub claimed_at: Option<Millis>,
}

impl Stored<'_> {
    /// The last `limit` commits up to `until` that can be restored, newest first.
    /// # Errors
    /// As [`Self::describe`].
    pub fn commits(&self, mut until: Until, limit: usize) -> io::Result<Vec<Commit>> {
        let images = self.decode_manifest()?.images;
        let mut starts = Vec::from_iter(images.iter().filter(|image| image.fits(until)).map(|image| image.boundary));
        // A boundary in the tail has no time, so a search by time cannot start there.
        if until.time == Until::END.time {
            starts.extend(self.tail_start()?);
        }
        let mut oldest = images.last().map_or(0, |image| image.restorable().lsn);
        if self.retained == Offset(0) {
            starts.push(Boundary::default());
            oldest = 0;
        }
        starts.sort_by_key(|start| start.lsn);
        let mut commits = Vec::new();
        for start in starts.into_iter().rev() {
            if commits.len() < limit && start.lsn < until.lsn {
                let mut sink = LastCommitSink { recent_max: limit - commits.len(), ..LastCommitSink::default() };
                self.replay(&mut StreamReader::resume(start, until), &mut sink)?;
                commits.extend(sink.recent.into_iter().rev());
                until = Until::commit(start.lsn);
            }
        }
        commits.retain(|commit| commit.lsn >= oldest);
        Ok(commits)
    }

    /// The latest writers, newest first. A branch inherits its source's claims. To leave those out, give the spellings
    /// of its URL path.
    /// # Errors
    /// As [`Self::describe`].
    pub fn writers(&self, branch_paths: &[String]) -> io::Result<Vec<Writer>> {
        let last_epoch = self.describe()?.epoch;
        let mut found = Vec::new();
        let mut end = self.next;
        let mut epoch = last_epoch;
        for _ in 0..CLAIM_SEARCHES_MAX {
            let claims = self.claims_near(self.retained, end, epoch)?;
            let Some((offset, first)) = claims.first() else { break };
            end = *offset;
            epoch = first.epoch.saturating_sub(1);
            for (_, claim) in claims.iter().rev() {
                let claimed_at = ClaimNote::read(&claim.nonce).and_then(|note| note.server_time);
                found.push((claim.epoch, claim.lineage, claimed_at));
            }
        }
        if found.is_empty() {
            found.extend(self.stamped_lineage()?.map(|lineage| (last_epoch, lineage, None)));
        }
        let prefixes = Vec::from_iter(branch_paths.iter().map(|path| lineage_prefix(path)));
        let mut writers: Vec<Writer> = Vec::new();
        for (epoch, lineage, claimed_at) in found {
            let is_own = prefixes.is_empty() || prefixes.iter().any(|prefix| lineage.starts_with(prefix));
            let lineage = Stamp::source_of(lineage);
            if is_own && writers.len() < WRITERS_MAX && writers.iter().all(|writer| writer.lineage != lineage) {
                writers.push(Writer { epoch, lineage, claimed_at });
            }
        }
        Ok(writers)
    }

    /// The lineage in the last outbox row that a recent commit inserted. It identifies an owner that has run for so long
    /// that retention has removed its claim.
    fn stamped_lineage(&self) -> io::Result<Option<[u8; 16]>> {
        let Some(start) = self.tail_start()? else { return Ok(None) };
        let mut sink = LastCommitSink { stamps: Some(StampSearch::default()), ..LastCommitSink::default() };
        self.replay(&mut StreamReader::resume(start, Until::END), &mut sink)?;
        Ok(sink.stamps.and_then(|stamps| stamps.lineage))
    }

    fn tail_start(&self) -> io::Result<Option<Boundary>> {
        let from = Offset(self.next.0.saturating_sub(TAIL_BYTES[0])).max(self.retained);
        Ok(first_boundary(from, &self.read_range(from, self.next)?))
    }
}
