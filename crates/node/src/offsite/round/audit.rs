//! Compares the bucket with what a run takes to be there: its own objects, and the points of other servers.

use super::{Rounds, Usage, is_damaged};
use crate::offsite::bucket::{POINTS, pack_name, point_name};
use crate::offsite::error::Error;
use crate::offsite::listing::Listing;
use crate::offsite::manifest::{PackId, Range};
use crate::offsite::point::{Kind, Point};
use crate::offsite::record::Record;
use crate::offsite::source::Source;
use crate::offsite::{branch, choice, left_behind, line, ownership, stray_runs};
use highwater_cluster::PartitionId;
use std::collections::{BTreeMap, BTreeSet};

/// How long a round trusts a listing to show that the packs exist. Far below the day for which unused ones stay.
const AUDIT_MS: u64 = 480_000;
/// The same while there are no rounds.
const IDLE_AUDIT_MS: u64 = 3_000_000;
/// How often rounds, and an idle server, look for another server's points.
const RIVAL_CHECK_MS: u64 = 40_000;
/// What [`Source::term`] returns outside a cluster.
const SINGLE_SERVER_TERM: u64 = 0;

impl Rounds {
    /// Looks for the newest manifest, and for those of other servers.
    pub fn audit_points(&mut self, source: &mut dyn Source) -> Result<(), Error> {
        let mut listing = self.bucket.listing()?;
        if let Some(own) = self.point.filter(|_| self.has_missed_earlier_points(&listing)) {
            // This run chose its line and its numbers without them, so it would pass for another server.
            self.began_unmounted = true;
            return Err(Error::Missing(point_name(&own)));
        }
        if self.has_later_run(&listing.points) && stray_runs::separate(&self.bucket, &listing)? {
            listing = self.bucket.listing()?;
        }
        if ownership::adopt(&self.bucket, &listing, self.run.writer(), source)? {
            listing = self.bucket.listing()?;
        }
        let is_cluster = !source.peer_addresses().is_empty();
        let mut markers = ownership::corrections(&listing, &self.run, self.point, is_cluster);
        let directory = source.directory().map(|directory| line::directory_marker(self.run.writer(), directory));
        let keep = line::keep_marker(self.run.writer(), self.keep_ms);
        markers.extend(directory.into_iter().chain([keep]).filter(|marker| !listing.has_marker(marker)));
        let branched = branch::marker(&self.run);
        if !listing.has_marker(&branched) && !markers.contains(&branched) && self.has_clone(&listing.points, source) {
            markers.push(branched);
        }
        if !markers.is_empty() {
            self.bucket.put_markers(POINTS, markers)?;
            listing = self.bucket.listing()?;
        }
        if self.record_manual_copies(&listing, source)? {
            listing = self.bucket.listing()?;
        }
        let is_listed = |own: Point| {
            listing.points.iter().any(|point| {
                let Point { record, is_branched, disputes_owner, past, .. } = own;
                Point { record, is_branched, disputes_owner, past, ..*point } == own
            })
        };
        self.is_manifest_lost |= self.point.is_some_and(|own| !is_listed(own));
        let has_vanished = self.point.is_some_and(|own| !own.is_among(&listing.points));
        self.may_be_unmounted |= has_vanished && self.bucket.is_directory();
        self.is_shared = choice::is_shared(&listing, self.run.writer());
        let is_left_out = choice::is_left_out(&listing, self.run.writer());
        self.is_left_out = !is_cluster && is_left_out;
        self.newer_manual_points.clear();
        // A manual point may have a copy's data, so the owner adds a point after it. A partial one must not displace it.
        if !is_left_out && self.manifest.defects().is_empty() {
            self.newer_manual_points = self.find_newer_manual_points(&listing, source);
            self.is_manifest_lost |= !self.newer_manual_points.is_empty() || choice::awaits_owners_point(&listing);
        }
        self.rivals_checked_at = source.monotonic();
        Ok(())
    }

    /// Whether the run began a backup in a directory that now has an earlier one in its place.
    fn has_missed_earlier_points(&self, listing: &Listing) -> bool {
        let is_earlier = |point: &Point| point.kind != Kind::Manual && point.time.0 < self.run.began_ms;
        self.bucket.is_directory()
            && self.run.after == 0
            && listing.points.iter().all(|point| point.run != self.run)
            && listing.points.iter().any(is_earlier)
            && self.has_written()
    }

    fn find_newer_manual_points(&self, listing: &Listing, source: &dyn Source) -> Vec<Point> {
        let since = self.point.map_or(source.wall(), |own| own.time.min(source.wall()));
        choice::manual_points_since(&listing.points, since)
    }

    /// Makes a second writer of each new manual point with writes that the owner lacks, and returns whether there was one.
    ///
    /// A server that has kept running has every write of its own backups. A point from before the run's first shows no
    /// copy, because the server may have been rolled back or restored since.
    fn record_manual_copies(&self, listing: &Listing, source: &mut dyn Source) -> Result<bool, Error> {
        let may_displace = self.has_written() && self.manifest.defects().is_empty();
        if !may_displace || choice::is_left_out(listing, self.run.writer()) {
            return Ok(false);
        }
        let mut records = Vec::new();
        for (manual, number) in
            self.find_newer_manual_points(listing, source).iter().zip(listing.next_record_number()..)
        {
            if left_behind::has_foreign_writes(&self.bucket, manual, source)? {
                records.push(Record::of_manual_copy(number, manual.writer(), manual.time).name());
            }
        }
        if records.is_empty() {
            return Ok(false);
        }
        self.bucket.put_markers(POINTS, records)?;
        Ok(true)
    }

    /// Ends the lines of the manual points that are older than `point`, although their times say otherwise. They must
    /// come from a listing before its checkpoints, or they could have writes that it lacks.
    pub(super) fn end_manual_points(&self, older: &[Point], point: &Point) -> Result<(), Error> {
        let misdated = choice::manual_points_since(older, point.time);
        if misdated.is_empty() || point.kind != Kind::Complete {
            return Ok(());
        }
        self.bucket.put_markers(POINTS, misdated.iter().map(|manual| line::end_marker(manual, point.time)))
    }

    fn has_later_run(&self, points: &[Point]) -> bool {
        points.iter().any(|point| point.is_in_line_of(&self.run) && point.run > self.run)
    }

    /// Whether a later run has written to the line, although this node is still its cluster's uploader.
    fn has_clone(&self, points: &[Point], source: &mut dyn Source) -> bool {
        if !self.has_written() || !self.has_later_run(points) {
            return false;
        }
        // A deposed leader may not have heard of its successor, but a position is confirmed by a majority.
        self.term == SINGLE_SERVER_TERM
            || source.position(PartitionId::Control).is_ok_and(|now| now.origin.term == self.term)
    }

    /// Looks between rounds for a server that has ended this line. That server learns from it that this one still runs.
    pub fn watch_line(&mut self, source: &mut dyn Source) {
        let now = source.monotonic();
        if now < self.rivals_checked_at + RIVAL_CHECK_MS {
            return;
        }
        self.rivals_checked_at = now;
        // No write is waiting. The next round or audit reports a failure that lasts.
        if let Err(error) = self.audit_points(source) {
            tracing::debug!(event = "offsite_round_failed", %error, "cannot list the restore points");
        }
    }

    /// Notices without a write that a mount has returned, and hides the points that were written while it was away.
    pub fn watch_mount(&mut self) {
        // A failed read counts as a loss, so the next round reports a directory that cannot be reached.
        if self.may_be_unmounted && !self.has_newest_manifest().unwrap_or(false) {
            self.is_manifest_lost = true;
            // That round must succeed at once, because it may be the last before a shutdown.
            self.audited_at = None;
        }
    }

    fn has_newest_manifest(&self) -> Result<bool, Error> {
        self.point.map_or(Ok(false), |newest| self.bucket.has(&point_name(&newest)))
    }

    /// Checks that the bucket has the `named` packs now. An upload that succeeded does not show that, because a mount
    /// can drop or return at any time. If one is missing, the next round begins with an audit.
    pub(super) fn check_packs(&mut self, named: &BTreeSet<PackId>) -> Result<(), Error> {
        let Some(pack) = self.find_missing_pack(named)? else { return Ok(()) };
        self.audited_at = None;
        Err(Error::Missing(pack_name(self.run.history, pack)))
    }

    fn find_missing_pack(&self, named: &BTreeSet<PackId>) -> Result<Option<PackId>, Error> {
        if !self.has_newest_manifest()? {
            let listed = self.bucket.packs(self.run.history)?;
            return Ok(named.iter().copied().find(|pack| !listed.contains_key(pack)));
        }
        // A manifest is stored only beside its packs, so it stands for them, and a small round needs no listing.
        let is_new = |pack: &&PackId| self.usage.values().all(|usage| !usage.contains_key(*pack));
        for pack in named.iter().filter(is_new) {
            if !self.bucket.has(&pack_name(self.run.history, *pack))? {
                return Ok(Some(*pack));
            }
        }
        Ok(None)
    }

    /// Compares the bucket with what this run takes to be there. The next round replaces what is missing or truncated.
    pub fn audit(&mut self, source: &mut dyn Source) -> Result<(), Error> {
        let began = source.monotonic();
        self.bucket.claim(&self.manifest.cluster_id, &mut || source.draw())?;
        self.audit_points(source)?;
        let packs = self.bucket.packs(self.run.history)?;
        let tag_bytes = self.bucket.cipher.tag_bytes() as u64;
        let is_cut = |range: &&Range| packs.get(&range.pack).is_some_and(|bytes| *bytes < range.end() + tag_bytes);
        let mut lost = BTreeSet::from_iter(self.ranges().filter(is_cut).map(|range| range.pack));
        // A failed upload may have left part of a pack.
        let is_lost = |pack: &PackId| self.packer.lost.contains(pack) || !packs.contains_key(pack);
        lost.extend(self.packs_in_use().into_iter().filter(is_lost));
        let found = lost.difference(&self.packer.lost).count();
        if found > 0 {
            tracing::warn!(
                event = "offsite_damaged",
                packs = found,
                "objects are missing or truncated; uploading the data again. Older restore points may stay damaged"
            );
        }
        self.packer.lost = lost;
        if self.has_written() {
            self.packer.sparse = self.sparse_packs(&packs);
        }
        self.audited_at = Some(began);
        Ok(())
    }

    /// Whether the bucket should be audited although nothing has changed.
    pub fn is_audit_overdue(&self, now: u64) -> bool {
        self.audited_at.is_none_or(|at| now >= at + IDLE_AUDIT_MS)
    }

    /// Reads back what is in use of a pack, and returns the bytes read. The next round replaces a corrupt one.
    pub fn verify_pack(&mut self, pack: PackId) -> Result<u64, Error> {
        let mut ranges = Vec::from_iter(self.ranges().filter(|range| range.pack == pack).copied());
        ranges.sort_by_key(|range| range.offset);
        let (Some(first), Some(last)) = (ranges.first(), ranges.last()) else { return Ok(0) };
        let is_known_lost = self.packer.lost.contains(&pack);
        if !is_known_lost
            && is_damaged(self.bucket.download(self.run.history, &ranges, &mut |_, bytes| bytes.map(drop)))?
        {
            self.packer.lost.insert(pack);
        }
        Ok(u64::from(last.offset - first.offset + last.stored_bytes))
    }

    /// Reads back the newest manifest, after an audit. The next round replaces a corrupt one.
    pub fn verify_manifest(&mut self) -> Result<(), Error> {
        if let Some(point) = self.point.filter(|_| !self.is_manifest_lost) {
            self.is_manifest_lost = is_damaged(self.bucket.manifest(&point).map(drop))?;
        }
        Ok(())
    }

    /// Large packs of which less than a quarter is used, up to one pack of used bytes.
    fn sparse_packs(&self, sizes: &BTreeMap<PackId, u64>) -> BTreeSet<PackId> {
        let mut used = Usage::new();
        for (pack, bytes) in self.usage.values().flatten() {
            *used.entry(*pack).or_default() += bytes;
        }
        let pack_bytes = self.sizes.pack_bytes as u64;
        let mut moved_bytes = 0;
        let mut sparse = BTreeSet::new();
        for (pack, bytes) in used {
            if moved_bytes < pack_bytes && sizes.get(&pack).is_some_and(|size| *size > (4 * bytes).max(pack_bytes / 16))
            {
                moved_bytes += bytes;
                sparse.insert(pack);
            }
        }
        sparse
    }

    pub(super) fn audit_if_due(&mut self, source: &mut dyn Source) -> Result<(), Error> {
        let is_fresh = self.audited_at.is_some_and(|at| source.monotonic() < at + AUDIT_MS);
        if !is_fresh {
            self.audit(source)
        } else if source.monotonic() >= self.rivals_checked_at + RIVAL_CHECK_MS {
            self.audit_points(source)
        } else {
            Ok(())
        }
    }
}
