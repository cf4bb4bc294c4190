//! Deletes expired manifests, and the packs that no manifest has named for a day.
//!
//! The delay spares running restores and another server's unfinished round. It is counted in uptime, so no clock
//! shortens it. A pass makes few calls per step, so that rounds can run in between.

use super::bucket::{Bucket, POINTS, pack_name, point_name};
use super::cipher::Version;
use super::drafts;
use super::error::Error;
use super::manifest::{Files, PackId, Part, Range};
use super::point::{Point, Run};
use super::retention::{self, DAY_MS, HOUR_MS};
use super::source::{Source, salt};
use super::writer::history_name;
use crate::api::offsite::History;
use highwater_base::planted::{Bug, active};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// For how many milliseconds each pack has been unused.
type Ages = BTreeMap<PackId, u64>;

enum Task {
    Delete(String),
    ReadManifest(Box<Point>),
    /// The copies of one page.
    ReadPage(Vec<Range>),
    /// Every manifest has been read.
    AgePacks,
}

pub(super) struct Cleanup {
    bucket: Bucket,
    history: History,
    tasks: VecDeque<Task>,
    /// The packs for which this pass has found no use so far.
    unused: BTreeSet<PackId>,
    pages_read: BTreeSet<[u8; 32]>,
    /// `None` until they are read from the bucket.
    ages: Option<Ages>,
    aged_at: u64,
}

impl Cleanup {
    pub fn new(bucket: Bucket, history: History, now: u64) -> Self {
        let (tasks, unused, pages_read) = Default::default();
        Self { bucket, history, tasks, unused, pages_read, ages: None, aged_at: now }
    }

    pub fn is_running(&self) -> bool {
        !self.tasks.is_empty()
    }

    /// Begins a pass. Rounds from now on may name only new packs and those `in_use`.
    pub fn begin(
        &mut self,
        run: &Run,
        in_use: &BTreeSet<PackId>,
        keep_ms: u64,
        source: &dyn Source,
    ) -> Result<(), Error> {
        self.unused = self.bucket.packs(self.history)?.into_keys().filter(|pack| !in_use.contains(pack)).collect();
        let listing = self.bucket.listing()?;
        let markers = listing.unused_markers(run.writer());
        let markers = markers.iter().map(|name| Task::Delete(format!("{POINTS}/{name}")));
        let expired = retention::expired_for(run, &listing, source.wall(), keep_ms);
        let points = listing.points;
        let expired_names = BTreeSet::from_iter(expired.iter().map(Point::name));
        let stays = |point: &Point| point.run.history == self.history && !expired_names.contains(&point.name());
        // Newest first, because those list the most copies of a page.
        let reads = points.into_iter().rev().filter(stays).map(Box::new).map(Task::ReadManifest);
        let deletions = expired.iter().map(|point| Task::Delete(point_name(point)));
        // A pass follows a successful round, which has made them useless.
        let folder = drafts::folder(self.history);
        let drafts = self.bucket.list(&folder)?.into_iter().map(|(name, _)| Task::Delete(format!("{folder}/{name}")));
        self.tasks = deletions.chain(markers).chain(drafts).chain(reads).chain([Task::AgePacks]).collect();
        self.pages_read.clear();
        Ok(())
    }

    /// Does the next task. An error ends the pass.
    pub fn step(&mut self, source: &mut dyn Source) -> Result<(), Error> {
        let result = match self.tasks.pop_front() {
            None => Ok(()),
            Some(Task::Delete(name)) => self.bucket.delete(&name),
            Some(Task::ReadManifest(point)) => self.read_manifest(&point),
            Some(Task::ReadPage(copies)) => self.read_page(copies),
            Some(Task::AgePacks) => self.age_packs(source),
        };
        if result.is_err() {
            self.tasks.clear();
        }
        result
    }

    fn note_used(&mut self, files: &Files) {
        for range in files.values().flatten() {
            self.unused.remove(&range.pack);
        }
    }

    fn read_manifest(&mut self, point: &Point) -> Result<(), Error> {
        for part in self.bucket.manifest(point)?.parts.into_values() {
            self.note_used(&part.files);
            for copies in part.pages.chunk_by(|one, other| one.digest == other.digest) {
                for page in copies {
                    self.unused.remove(&page.pack);
                }
                if self.pages_read.insert(copies[0].digest.0) {
                    self.tasks.push_front(Task::ReadPage(copies.to_vec()));
                }
            }
        }
        Ok(())
    }

    fn read_page(&mut self, pages: Vec<Range>) -> Result<(), Error> {
        let mut lost = Vec::new();
        let files = self.bucket.files(self.history, &Part { pages, ..Part::default() }, &mut lost)?;
        self.note_used(&files);
        lost.pop().map_or(Ok(()), Err)
    }

    /// Stores the ages in the bucket, so that a server which restarts every day deletes packs too.
    fn age_packs(&mut self, source: &mut dyn Source) -> Result<(), Error> {
        let folder = format!("{}/unused", history_name(self.history));
        let stored = self.bucket.list(&folder)?;
        let now = source.monotonic();
        let mut elapsed_ms = now - self.aged_at;
        let earlier = match (self.ages.take(), stored.last()) {
            (Some(ages), _) => ages,
            (None, None) => Ages::new(),
            (None, Some((name, bytes))) => {
                // Another server may have written them just now.
                elapsed_ms = elapsed_ms.min(HOUR_MS);
                match self.bucket.read_object(&format!("{folder}/{name}"), *bytes) {
                    Err(Error::Corrupt(_) | Error::Missing(_)) => Ages::new(),
                    ages => ages?,
                }
            }
        };
        let age_of = |pack| earlier.get(&pack).map_or(0, |age_ms| age_ms.saturating_add(elapsed_ms));
        let ages = Ages::from_iter(std::mem::take(&mut self.unused).into_iter().map(|pack| (pack, age_of(pack))));
        let ages = self.ages.insert(ages);
        self.aged_at = now;
        if !ages.is_empty() {
            let name = format!("{folder}/{:016}-{:016x}", source.wall().0, source.draw());
            self.bucket.put_object(&name, Version::One, &salt(source), ages)?;
        }
        self.tasks.extend(stored.iter().map(|(name, _)| Task::Delete(format!("{folder}/{name}"))));
        let old = ages.iter().filter(|(_, age_ms)| **age_ms >= DAY_MS || active(Bug::OffsiteDeletesPacksEarly));
        self.tasks.extend(old.map(|(pack, _)| Task::Delete(pack_name(self.history, *pack))));
        Ok(())
    }
}
