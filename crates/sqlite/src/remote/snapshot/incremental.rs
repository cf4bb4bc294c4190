//! An incremental snapshot attempt, for a server that stores images (copies of the database) as chunks.
//!
//! It uploads the new images, verifies the one that the point-in-time window will start from, publishes the manifest
//! that lists them, and then advances retention, which deletes older history.

use super::build::{Attempt, Trigger, ignore_corruption};
use super::live::LiveImage;
use super::policy::{REBUILT_BYTES_MAX, State};
use super::trial::TrialRestore;
use super::uploader::{Uploaded, Uploader};
use crate::formats::batch::manifest::{Image, Manifest};
use crate::formats::batch::{Boundary, Until};
use crate::local::bind::{BindError, Restoring};
use crate::local::engine::{Layout, wall};
use crate::remote::replicator::StreamError;
use crate::remote::restore::source::{Meter, Rebuilt, Report, Source};
use crate::remote::restore::{History, resume};
use highwater_base::{Millis, Offset};
use highwater_client::code::{Code, Coded as _};
use highwater_disk::{Disk, OverlayDisk};
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long an attempt waits for replication to move: with no batch in flight, and with one.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3);
const SENDING_TIMEOUT: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(5);

/// What the steps of an attempt share.
struct Run<'a, 'r> {
    attempt: Attempt<'a>,
    source: Source<'a>,
    uploader: Uploader<'a>,
    trigger: Trigger,
    /// Whether to work around corrupt data on the server instead of reporting it.
    repairs: bool,
    report: Report<'r>,
}

impl<'a> Attempt<'a> {
    /// With `takes_image`, adds an image of the local database. Otherwise only applies retention.
    pub(super) fn run_incremental(
        self,
        source: Source<'a>,
        state: &mut State,
        (trigger, takes_image): (Trigger, bool),
        report: Report<'_>,
    ) -> Result<(), StreamError> {
        let records_window = !source.manifest.images.is_empty() && state.retention_ms != self.input.retention_ms;
        let expires = |image: &Image| {
            image.boundary.offset.0 > state.retained_offset && self.input.has_expired(image.restorable())
        };
        if !takes_image && !records_window && !source.manifest.images.iter().any(expires) {
            return Ok(());
        }
        let repairs = trigger.repairs(state);
        let uploader = Uploader::new(&source, repairs)?;
        let mut run = Run { attempt: self, source, uploader, trigger, repairs, report };
        let result = run.publish(takes_image);
        if takes_image {
            state.uploaded_bytes = run.uploader.uploaded_bytes();
        }
        if result.as_ref().is_err_and(|error| error.kind() == Code::PaymentRequired) {
            // Commits need the quota more than an unfinished snapshot does.
            drop(run.source.change(|snapshots| snapshots.discard_parts()));
        }
        result?;
        let source = run.attempt.find(state, false)?;
        run.attempt.examine_despite_damage(repairs, &source, state)
    }
}

impl Run<'_, '_> {
    fn publish(&mut self, takes_image: bool) -> Result<(), StreamError> {
        let mut manifest = Manifest { retention_ms: self.attempt.input.retention_ms, ..self.source.manifest.clone() };
        manifest.images.retain(|image| self.uploader.is_readable(image));
        let mut is_exact = self.attempt.input.rebuilds_window_start() || !self.source.manifest.is_chunked();
        if takes_image {
            let latest = self.latest_image()?;
            let boundary = latest.boundary;
            let has_expired = self.attempt.input.has_expired(latest.restorable());
            add(&mut manifest, latest);
            if is_exact && !has_expired {
                is_exact =
                    ignore_corruption(self.repairs, self.add_window_start(&mut manifest, boundary.lsn))?.is_some();
            }
        }
        let input = self.attempt.input;
        let retained = self.source.snapshot.head.retained;
        let limit = if takes_image && self.trigger == Trigger::Busy { input.trailing_limit() } else { u64::MAX };
        let start = self.drop_expired(&mut manifest, Offset(limit))?;
        if takes_image {
            input.prune_images(&mut manifest.images, start.is_some() || retained > Offset(0), !is_exact);
        }
        self.attempt.check_window()?;
        if !manifest.images.is_empty() && (takes_image || manifest != self.source.manifest) {
            self.uploader.publish(&manifest)?;
        }
        if let Some(offset) = start.map(|start| start.min(Offset(limit))).filter(|offset| *offset > retained) {
            self.attempt.check_window()?;
            self.source.change(|snapshots| snapshots.retain(offset))?;
        }
        Ok(())
    }

    /// Finds the newest image outside the window that is intact, and drops older ones. Returns its offset.
    fn drop_expired(&mut self, manifest: &mut Manifest, limit: Offset) -> Result<Option<Offset>, StreamError> {
        let input = self.attempt.input;
        while let Some(position) = manifest.images.iter().position(|image| input.has_expired(image.restorable())) {
            let image = &manifest.images[position];
            let offset = image.boundary.offset;
            let deletes =
                offset.min(limit) > self.source.snapshot.head.retained || position + 1 < manifest.images.len();
            let repairs = self.repairs && position > 0;
            if deletes && ignore_corruption(repairs, self.verify(image))?.is_none() {
                manifest.images.remove(position);
                continue;
            }
            manifest.images.truncate(position + 1);
            manifest.images.retain(|image| image.boundary.offset >= offset);
            return Ok(Some(offset));
        }
        Ok(None)
    }

    fn verify(&mut self, image: &Image) -> Result<(), StreamError> {
        let Some(chunked) = &image.chunked else { return Ok(()) };
        if chunked.consistent_lsn == image.boundary.lsn {
            return self.uploader.check(chunked, self.report);
        }
        let path = &self.attempt.layout.snapshot_copy();
        let (source, uploader) = (&self.source, &self.uploader);
        TrialRestore { disk: self.attempt.disk, path, source, uploader, boundary: image.boundary, image: chunked }
            .run(self.report)
    }

    fn latest_image(&mut self) -> Result<Image, StreamError> {
        match self.copy_local_file() {
            // The file is corrupt, was closed, or has commits that no process is sending.
            Err(StreamError::Files(_))
                if self.trigger == Trigger::Command || self.attempt.input.rebuilds_window_start() =>
            {
                let commit = self.attempt.meta.acknowledged_lsn;
                let (image, _) = self.rebuild(Until::commit(commit), &|at| at.lsn == commit)?;
                image.ok_or_else(|| StreamError::NoCommit { url: self.attempt.remote.url(), commit, last: 0 })
            }
            image => image,
        }
    }

    fn copy_local_file(&mut self) -> Result<Image, StreamError> {
        let engine = self.attempt.engine;
        let known = if self.repairs { self.acknowledged_boundary() } else { None };
        let live = LiveImage::open(engine).map_err(BindError::Io)?;
        let at = live.at;
        self.wait_for_replication(at.lsn)?;
        let database = (at.lsn, (engine.page_size(), at.pages), at.checksum);
        let uploaded = self.uploader.upload(database, &|pages, offset| live.read(pages, offset), self.report)?;
        let Uploaded { mut chunked, stored_bytes, checksum } = uploaded;
        chunked.consistent_lsn = live.consistent_lsn(checksum).map_err(BindError::Io)?;
        self.wait_for_replication(chunked.consistent_lsn)?;

        // After a power loss, the owner must not need what retention removes.
        self.attempt.input.stream_end = engine.progress().stream_end.0;
        engine.sync_meta().map_err(BindError::Io)?;
        self.source.snapshot.head = self.attempt.remote.request(|| self.source.snapshots().head())?.head;
        let boundary = self.boundary_of(at.lsn, known)?;
        chunked.consistent_time = self.read_until(boundary, chunked.consistent_lsn)?.time;
        Ok(Image { boundary, bytes: 0..stored_bytes, chunked: Some(chunked) })
    }

    fn wait_for_replication(&self, lsn: u64) -> Result<(), BindError> {
        let engine = self.attempt.engine;
        let mut last_change = (engine.progress().stream_end, Instant::now());
        loop {
            let progress = engine.progress();
            if progress.acknowledged_lsn >= lsn {
                return Ok(());
            }
            if progress.stream_end != last_change.0 {
                last_change = (progress.stream_end, Instant::now());
            }
            let timeout = if progress.in_flight.is_some() { SENDING_TIMEOUT } else { IDLE_TIMEOUT };
            if last_change.1.elapsed() > timeout || engine.stop_reason().is_some() {
                return Err(
                    io::Error::other(format!("the snapshot needs commit {lsn}, which is not replicated")).into()
                );
            }
            std::thread::sleep(POLL);
        }
    }

    /// The end of the last range that the bucket is known to have lost.
    fn damage_end(&self) -> Offset {
        self.attempt.remote.stream.backend().and_then(|backend| backend.damage_end()).unwrap_or_default()
    }

    /// The end of the last replicated commit, which the owner knows without reading the stream. It waits briefly for a
    /// batch that ends with a commit.
    fn acknowledged_boundary(&self) -> Option<Boundary> {
        let Attempt { engine, disk, layout, remote, .. } = self.attempt;
        let started = Instant::now();
        let mut meta = engine.meta().clone();
        while meta.acknowledged != meta.acknowledged_record {
            if started.elapsed() > IDLE_TIMEOUT {
                return None;
            }
            std::thread::sleep(POLL);
            meta = engine.meta().clone();
        }
        let mut boundary = resume::load(&**disk, layout, &meta);
        if boundary.offset < self.damage_end() {
            // The owner's claim has voided the incomplete commit that began there.
            boundary = Boundary { offset: meta.stream_end, lsn: meta.acknowledged_lsn, ..Boundary::default() };
        }
        // The latest commit time before it is not known.
        Some(Boundary { time: remote.server_time().max(Some(wall())), ..boundary })
    }

    /// Where a replicated commit ends in the stream. If the stream is damaged, it is read only from `known` on, which is
    /// not after that commit.
    fn boundary_of(&mut self, lsn: u64, known: Option<Boundary>) -> Result<Boundary, StreamError> {
        let earlier = self.source.manifest.images.iter().map(|image| image.boundary).find(|at| at.lsn <= lsn);
        let earlier = earlier.unwrap_or_default();
        let Some(known) = known else { return self.read_until(earlier, lsn) };
        // Also if only a claim after the last commit is lost, since a restore would stop there.
        if earlier.offset < self.damage_end() {
            return self.read_until(known, lsn);
        }
        match self.read_until(earlier, lsn) {
            Err(StreamError::Damaged { .. } | StreamError::Retained { .. }) => self.read_until(known, lsn),
            found => found,
        }
    }

    fn read_until(&mut self, start: Boundary, lsn: u64) -> Result<Boundary, StreamError> {
        if start.lsn == lsn {
            return Ok(start);
        }
        let mut reader = self.source.reader(start, Until::commit(lsn));
        let mut meter = Meter::new(self.source.snapshot.head.next.since(start.offset), self.report);
        self.source.replay(&mut reader, &mut History::default(), &mut |bytes, lsn| meter.add(bytes, lsn))?;
        if reader.lsn() == lsn {
            Ok(reader.boundary())
        } else {
            Err(StreamError::NoCommit { url: self.attempt.remote.url(), commit: lsn, last: reader.lsn() })
        }
    }

    /// Adds an image of the last commit outside the window, up to commit `lsn`. Otherwise converts an oldest image of
    /// version 1.
    fn add_window_start(&mut self, manifest: &mut Manifest, lsn: u64) -> Result<(), StreamError> {
        let input = self.attempt.input;
        let oldest = self.source.oldest_restorable();
        let has_start = oldest.lsn > 0 || self.source.snapshot.head.retained == Offset(0);
        let cutoff =
            input.cutoff().map(Millis).filter(|cutoff| Some(*cutoff) >= manifest.window_start.max(oldest.time));
        let mut start = None;
        if let Some(time) = cutoff
            && has_start
        {
            let (image, window_start) = self.rebuild(Until { lsn, time }, &|at| input.has_expired(at))?;
            manifest.window_start = window_start.or(manifest.window_start);
            start = image;
        }
        if start.is_none() && oldest.lsn > 0 && !self.source.manifest.is_chunked() {
            start = self.rebuild(Until::commit(oldest.lsn), &|_| true)?.0;
        }
        // The latest image may be placed after lost claims. One of the same commit from before them must not replace it.
        let latest = manifest.images.first().map(|image| image.boundary).unwrap_or_default();
        let has_replicas = self.attempt.remote.transport().has_replicas;
        let is_safe = |at: Boundary| has_replicas || at.lsn < latest.lsn || at.offset >= latest.offset;
        if let Some(image) = start.filter(|image| is_safe(image.boundary)) {
            add(manifest, image);
        }
        Ok(())
    }

    /// A small database is rebuilt in memory. The disk is needed only to convert or repair a large one, or if the
    /// database was much larger at that commit.
    fn working_copy(&mut self, until: Until) -> Result<Rebuilt, StreamError> {
        let disk = self.attempt.disk;
        let path = self.attempt.layout.snapshot_copy();
        if self.attempt.input.rebuilds_window_start() {
            if Layout::of(&path).folder.exists() {
                // An interrupted attempt left it.
                Restoring::begin(disk, &path)?.abandon().map_err(BindError::Io)?;
            }
            let memory: Arc<dyn Disk> = Arc::new(OverlayDisk::new(disk.clone()));
            self.source.database_bytes_max = REBUILT_BYTES_MAX * 3 / 2;
            let rebuilt = self.source.rebuild_once(&memory, &path, until, self.report);
            self.source.database_bytes_max = u64::MAX;
            match rebuilt {
                Err(StreamError::Files(BindError::Io(error))) if error.kind() == io::ErrorKind::FileTooLarge => {}
                rebuilt => return rebuilt,
            }
        }
        self.attempt.require_space(2)?;
        self.source.rebuild_once(disk, &path, until, self.report)
    }

    /// Restores a working copy from the stream, and uploads it if its commit is `wanted`. Also returns the time of the
    /// commit before which the restore stopped.
    fn rebuild(
        &mut self,
        until: Until,
        wanted: &dyn Fn(Boundary) -> bool,
    ) -> Result<(Option<Image>, Option<Millis>), StreamError> {
        let Rebuilt { restoring, reader } = self.working_copy(until)?;
        let boundary = reader.boundary();
        let file = restoring.file();
        let read = |pages: &mut [u8], offset| {
            let read = file.read_at(pages, offset)?;
            pages[read..].fill(0);
            Ok(())
        };
        let database = (boundary.lsn, (restoring.page_size(), restoring.pages()), restoring.checksum());
        let is_wanted = boundary.lsn > 0 && wanted(boundary);
        let uploaded = if is_wanted { Some(self.uploader.upload(database, &read, self.report)) } else { None };
        restoring.abandon().map_err(BindError::Io)?;
        let Some(Uploaded { mut chunked, stored_bytes, checksum }) = uploaded.transpose()? else {
            return Ok((None, reader.stopped_at()));
        };
        if checksum != chunked.checksum {
            return Err(BindError::Io(io::Error::other("the snapshot's working copy is corrupt")).into());
        }
        chunked.consistent_time = boundary.time;
        Ok((Some(Image { boundary, bytes: 0..stored_bytes, chunked: Some(chunked) }), reader.stopped_at()))
    }
}

/// Inserts an image into the list, which is sorted newest first. It replaces one from which the same commits can be
/// restored.
fn add(manifest: &mut Manifest, image: Image) {
    let lsn = image.restorable().lsn;
    manifest.images.retain(|other| other.restorable().lsn != lsn);
    let position = manifest.images.partition_point(|other| other.restorable().lsn > lsn);
    manifest.images.insert(position, image);
}
