//! Rebuilds a database from a snapshot image and the commits after it.
//!
//! An image is a copy of the database. A snapshot holds one or more, and its manifest lists them. The commits are
//! read from the database's stream on the server, which has deleted everything before its *retained* offset.

use super::download::DownloadCache;
use super::intact::IntactReads;
use super::store::{ChunkStore, corrupt_snapshot};
use super::width::Width;
use crate::formats::batch::manifest::{Image, MANIFEST_BYTES, Manifest};
use crate::formats::batch::{Boundary, Sink, StreamFault, StreamReader, Until};
use crate::local::bind::{BindError, Restoring, SecondCopy};
use crate::local::engine::Layout;
use crate::local::engine::open::remove_if_exists;
use crate::remote::replicator::StreamError;
use crate::remote::replicator::connect::{RemoteStream, StreamInfo};
use bytes::Bytes;
use highwater_base::Offset;
use highwater_client::Answer;
use highwater_client::snapshot::{SnapshotHead, Snapshots};
use highwater_disk::Disk;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::sync_channel;
use std::time::Instant;

/// Bytes per request, unless a restore is wide. Up to two responses are in memory.
pub(crate) const READ_BYTES: u64 = 4 << 20;

/// Requests for a snapshot start this small and double, so that a slow link gets some of it before it is replaced.
const FIRST_READ_BYTES: u64 = 512 << 10;

/// Enough for a claim and the first batch after it.
const BRIEF_READ_BYTES: u64 = 128 << 10;

/// How often a read starts over because a new snapshot replaced what it was reading.
pub(super) const RESTARTS_MAX: u32 = 5;

/// How far a restore is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RestoreProgress {
    /// Bytes of the stream that were read.
    pub bytes: u64,
    /// Bytes that the stream had when the restore began; it may have grown since.
    pub bytes_total: u64,
    /// The last commit that was applied.
    pub lsn: u64,
}

pub(crate) type Report<'a> = &'a mut dyn FnMut(RestoreProgress);

/// Called with the number of bytes just read and the LSN of the last commit.
pub(super) type ProgressCounter<'a> = &'a mut dyn FnMut(usize, u64);

/// Adds up the progress of one attempt.
pub(crate) struct Meter<'a> {
    bytes: u64,
    total: u64,
    report: Report<'a>,
}

impl<'a> Meter<'a> {
    pub fn new(total: u64, report: Report<'a>) -> Self {
        Self { bytes: 0, total, report }
    }

    pub fn add(&mut self, bytes: usize, lsn: u64) {
        self.bytes += bytes as u64;
        (self.report)(RestoreProgress { bytes: self.bytes, bytes_total: self.total.max(self.bytes), lsn });
    }

    /// Counts bytes that need not be read after all.
    pub fn skip(&mut self, bytes: usize) {
        self.total = self.total.saturating_sub(bytes as u64);
        self.add(0, 0);
    }
}

/// A database's stream and its snapshot.
pub(crate) struct Source<'a> {
    pub remote: &'a RemoteStream,
    pub found: StreamInfo,
    pub snapshot: SnapshotHead,
    /// Lists only the images whose later commits are all still in the stream.
    pub manifest: Manifest,
    /// See [`StreamReader::by_arrival`].
    pub by_arrival: bool,
    /// A rebuild that exceeds this size fails with `FileTooLarge`.
    pub database_bytes_max: u64,
    /// Gets the same writes as the database, if a rebuild can do that.
    pub second_copy: Option<Arc<SecondCopy>>,
}

pub(crate) struct Rebuilt {
    pub restoring: Restoring,
    pub reader: StreamReader,
}

impl<'a> Source<'a> {
    pub fn open(remote: &'a RemoteStream) -> Result<Self, StreamError> {
        Self::open_with(remote, false)
    }

    /// With `replacing`, the caller intends to overwrite a corrupt snapshot. A corrupt manifest is then treated as
    /// empty, if the server can replace it.
    pub fn open_with(remote: &'a RemoteStream, replacing: bool) -> Result<Self, StreamError> {
        Self::open_found(remote, remote.find()?, replacing)
    }

    /// `found` is the stream's head.
    pub fn open_found(
        remote: &'a RemoteStream,
        found: Option<StreamInfo>,
        replacing: bool,
    ) -> Result<Self, StreamError> {
        match Self::read_manifest(remote, found, replacing) {
            // The snapshot may have been replaced between two requests.
            Err(StreamError::NotFound { .. }) => Self::read_manifest(remote, remote.find()?, replacing),
            source => source,
        }
    }

    fn read_manifest(
        remote: &'a RemoteStream,
        found: Option<StreamInfo>,
        replacing: bool,
    ) -> Result<Self, StreamError> {
        let found = found.ok_or_else(|| StreamError::NotFound { url: remote.url() })?;
        // A bucket's head describes its snapshot too.
        let state = remote.stream.recent_state().filter(|state| state.head == found.head);
        let require_database =
            || if remote.holds_database(&found.head)? { Ok(()) } else { Err(StreamError::Empty { url: remote.url() }) };
        // A valid manifest shows what the stream holds, and saves reading its first bytes.
        let expects_manifest = state.as_ref().is_some_and(|state| state.snapshot.is_some());
        if !expects_manifest {
            require_database()?;
        }
        let snapshots = Snapshots::new(&remote.stream, found.head.incarnation);
        let snapshot = match state {
            Some(state) => SnapshotHead::of_bucket(state),
            None => remote.snapshot_request(found.head.incarnation, |snapshots| snapshots.head())?,
        };
        let stored = snapshot.offset.map(|offset| {
            if snapshot.takes_chunks {
                ChunkStore { remote, snapshots, offset }.manifest(snapshot.digest)
            } else {
                remote.request(|| snapshots.read(offset, 0..MANIFEST_BYTES as u64))
            }
        });
        let is_later_version = matches!(&stored, Some(Ok(bytes)) if Manifest::is_later_version(bytes));
        let corrupt = |error| corrupt_snapshot(remote, snapshot.offset.unwrap_or_default(), error);
        let decoded = stored.map(|bytes| Manifest::decode(&bytes?).map_err(corrupt));
        if expects_manifest && !matches!(decoded, Some(Ok(_))) {
            require_database()?;
        }
        let mut manifest = match decoded {
            Some(Ok(manifest)) => manifest,
            Some(Err(StreamError::Damaged { .. })) if replacing && snapshot.takes_chunks && !is_later_version => {
                Manifest::default()
            }
            Some(Err(error)) if snapshot.head.retained > Offset(0) => return Err(error),
            _ => Manifest::default(),
        };
        if snapshot.offset.is_none() && snapshot.head.retained > Offset(0) {
            let found = "a fork of a database whose early history was deleted. A fork has no snapshot, so it cannot be restored; `highwater db branch` creates one that can";
            return Err(StreamError::Foreign { url: remote.url(), found: found.to_owned() });
        }
        manifest.images.retain(|image| image.boundary.offset >= snapshot.head.retained);
        Ok(Self {
            remote,
            found,
            snapshot,
            manifest,
            by_arrival: false,
            database_bytes_max: u64::MAX,
            second_copy: None,
        })
    }

    /// Sends a request that changes the snapshot or retention, which only the stream's owner may do.
    pub fn change<T>(&self, request: impl Fn(Snapshots<'_>) -> Answer<T>) -> Result<T, StreamError> {
        self.remote.snapshot_request(self.found.head.incarnation, request)
    }

    pub fn snapshots(&self) -> Snapshots<'a> {
        Snapshots::new(&self.remote.stream, self.found.head.incarnation)
    }

    pub fn chunks(&self) -> ChunkStore<'a> {
        ChunkStore {
            remote: self.remote,
            snapshots: self.snapshots(),
            offset: self.snapshot.offset.unwrap_or_default(),
        }
    }

    /// Where the longest replay starts.
    pub fn oldest(&self) -> Boundary {
        self.oldest_image().map(|image| image.boundary).unwrap_or_default()
    }

    /// The oldest state that can be rebuilt.
    pub fn oldest_restorable(&self) -> Boundary {
        self.oldest_image().map(Image::restorable).unwrap_or_default()
    }

    fn oldest_image(&self) -> Option<&Image> {
        if self.snapshot.head.retained > Offset(0) { self.manifest.images.last() } else { None }
    }

    /// Rebuilds the database for `path`, starting over if a new snapshot gets in the way.
    pub fn rebuild(
        &mut self,
        disk: &Arc<dyn Disk>,
        path: &Path,
        until: Until,
        report: Report<'_>,
    ) -> Result<Rebuilt, StreamError> {
        for _ in 0..RESTARTS_MAX {
            match self.attempt(disk, path, until, true, report) {
                Err(StreamError::NotFound { .. } | StreamError::Retained { .. }) => {
                    *self = Self { second_copy: self.second_copy.take(), ..Self::open(self.remote)? };
                }
                result => return result,
            }
        }
        self.attempt(disk, path, until, true, report)
    }

    /// Starts from the latest image at or before `until`, or from an older state if that image is unreadable.
    pub fn rebuild_once(
        &self,
        disk: &Arc<dyn Disk>,
        path: &Path,
        until: Until,
        report: Report<'_>,
    ) -> Result<Rebuilt, StreamError> {
        self.attempt(disk, path, until, false, report)
    }

    fn attempt(
        &self,
        disk: &Arc<dyn Disk>,
        path: &Path,
        until: Until,
        may_cache: bool,
        report: Report<'_>,
    ) -> Result<Rebuilt, StreamError> {
        let layout = Layout::of(path);
        let retained = self.snapshot.head.retained.0;
        let fits = |image: &&Image| image.fits(until);
        let mut failure = StreamError::Retained { url: self.remote.url(), retained };
        for image in self.manifest.images.iter().filter(fits).map(Some).chain((retained == 0).then_some(None)) {
            let chunked = image.and_then(|image| Some((image, image.chunked.as_ref()?)));
            if chunked.is_some_and(|(_, chunked)| chunked.database_bytes() > self.database_bytes_max) {
                return Err(BindError::Io(io::ErrorKind::FileTooLarge.into()).into());
            }
            let mut restoring =
                if chunked.is_some() { Restoring::resume(disk, path)? } else { Restoring::begin(disk, path)? };
            restoring.limit_to(self.database_bytes_max);
            let has_copy = match &self.second_copy {
                Some(copy) => restoring.also_write_to(copy),
                None => false,
            };
            let (start, range) = image.map(|image| (image.boundary, image.bytes.clone())).unwrap_or_default();
            let total = range.end - range.start + self.snapshot.head.next.since(start.offset);
            let mut meter = Meter::new(total, report);
            // The owner's own rebuilds run beside its application, and no caller waits for them.
            let width = if may_cache && total > READ_BYTES { Width::take(self.remote) } else { Width::NARROW };
            let loaded = match (chunked, image) {
                (Some(chunked), _) => self.load_chunks(chunked, until, &width, &mut restoring, &mut meter),
                (None, Some(image)) => self.load(image, until, &mut restoring, &mut |bytes, lsn| meter.add(bytes, lsn)),
                (None, None) => Ok(None),
            };
            let mut try_older = matches!(
                loaded,
                Err(StreamError::Damaged { .. } | StreamError::Refused { .. } | StreamError::Unreachable { .. })
            );
            let mut reader = self.reader(start, until);
            let mut count = |bytes, lsn| meter.add(bytes, lsn);
            let cache = may_cache.then(|| self.download_cache(&**disk, &layout, start.offset)).flatten();
            let replayed = loaded.and_then(|later| {
                // A bucket would take two requests to say that nothing follows the image.
                let is_at_end = start.offset == self.snapshot.head.next && later.is_none() && restoring.is_consistent();
                if is_at_end && !self.remote.transport().is_prompt {
                    return Ok(());
                }
                later.as_ref().unwrap_or(self).replay_through(
                    cache.as_ref(),
                    &width,
                    &mut reader,
                    &mut restoring,
                    &mut count,
                )
            });
            let kept_bytes = cache.map(|cache| cache.kept_bytes);
            match replayed {
                Ok(()) if restoring.is_consistent() => {
                    remove_if_exists(&**disk, &layout.download()).map_err(BindError::Io)?;
                    return Ok(Rebuilt { restoring, reader });
                }
                Ok(()) => failure = corrupt(&self.remote.url(), &reader, "it ends before its snapshot"),
                // The next attempt keeps what has arrived.
                Err(error)
                    if (chunked.is_some() || (kept_bytes.is_some() && !try_older)) && is_interruption(&error) =>
                {
                    return Err(error);
                }
                Err(error) => failure = error,
            }
            // An image is verified only once it is consistent.
            try_older |= !restoring.is_consistent() && matches!(failure, StreamError::Damaged { .. });
            // The next attempt clears whatever this leaves.
            drop(restoring.abandon());
            // The cache may have been damaged. It or the second copy may have taken the space that the database needs.
            let is_local = matches!(failure, StreamError::Files(BindError::Io(_)));
            if kept_bytes.is_some_and(|kept| kept > 0 || is_local) || (has_copy && is_local) {
                return self.rebuild_once(disk, path, until, report);
            }
            if !try_older {
                break;
            }
        }
        Err(failure)
    }

    /// `None` if one request gets all commits from `start` on, or the disk has little space to spare.
    fn download_cache(&self, disk: &dyn Disk, layout: &Layout, start: Offset) -> Option<DownloadCache> {
        let bytes = self.snapshot.head.next.since(start);
        let path = layout.download();
        if bytes <= READ_BYTES || !(disk.exists(&path).ok()? || disk.free_bytes(&layout.folder).ok()? / 3 >= bytes) {
            return None;
        }
        let StreamInfo { head, identity, .. } = &self.found;
        let stream = format!("{} {} {}", identity.cluster_id, self.remote.url(), head.incarnation);
        DownloadCache::open(disk, &path, &stream, start).ok()
    }

    pub fn reader(&self, start: Boundary, until: Until) -> StreamReader {
        let reader = StreamReader::resume(start, until);
        if self.by_arrival { reader.by_arrival() } else { reader }
    }

    /// `InvalidData` means that the snapshot is corrupt. Any other error is local.
    pub(super) fn image_error(&self, error: io::Error) -> StreamError {
        match error.kind() {
            io::ErrorKind::InvalidData => {
                corrupt_snapshot(self.remote, self.snapshot.offset.unwrap_or_default(), error)
            }
            _ => BindError::Io(error).into(),
        }
    }

    /// Passes a range of the snapshot to `each`, which reports corruption as `InvalidData`.
    pub fn read_snapshot(
        &self,
        mut range: Range<u64>,
        each: &mut dyn FnMut(&[u8]) -> io::Result<()>,
    ) -> Result<(), StreamError> {
        if range.is_empty() {
            return Ok(());
        }
        let offset = self.snapshot.offset.unwrap_or_default();
        let mut request_bytes = FIRST_READ_BYTES;
        let fetch = || {
            let part = range.start..range.end.min(range.start.saturating_add(request_bytes));
            let bytes = self.remote.request(|| self.snapshots().read(offset, part.clone()))?;
            range.start += bytes.len() as u64;
            request_bytes = (2 * request_bytes).min(READ_BYTES);
            Ok((bytes, range.is_empty()))
        };
        prefetched(fetch, |bytes| each(bytes).map(|()| false).map_err(|error| self.image_error(error)))
    }

    /// Feeds `reader` until it is done or has all that the stream held when this source was opened.
    /// It does not chase later commits, which may arrive faster than it can read.
    pub fn replay(
        &self,
        reader: &mut StreamReader,
        sink: &mut dyn Sink,
        count: &mut dyn FnMut(usize, u64),
    ) -> Result<(), StreamError> {
        self.replay_through(None, &Width::NARROW, reader, sink, count)
    }

    /// Like [`Self::replay`], for a reader that most likely stops in its first batch. It does not read ahead of that.
    pub fn replay_briefly(&self, reader: &mut StreamReader, sink: &mut dyn Sink) -> Result<(), StreamError> {
        // The replay meets corrupt bytes again, and describes them.
        if let Some(first) =
            self.remote.read_unless_corrupt(reader.next(), BRIEF_READ_BYTES, self.found.head.incarnation, 1)?
        {
            self.push(reader, &first.body, sink)?;
        }
        if reader.is_done() { Ok(()) } else { self.replay(reader, sink, &mut |_, _| ()) }
    }

    fn replay_through(
        &self,
        cache: Option<&DownloadCache>,
        width: &Width,
        reader: &mut StreamReader,
        sink: &mut dyn Sink,
        count: ProgressCounter<'_>,
    ) -> Result<(), StreamError> {
        let mut at = reader.next();
        let end = self.snapshot.head.next;
        let mut has_more = false;
        let mut corrupt_at = None;
        let mut read_bytes = READ_BYTES;
        let mut reads = IntactReads::new(self.remote, self.found.head.incarnation);
        let fetch = || {
            if let Some(bytes) = cache.and_then(|cache| cache.read(at, READ_BYTES.min(end.since(at)))) {
                at.0 += bytes.len() as u64;
                return Ok((bytes, at >= end));
            }
            let started = Instant::now();
            // A bucket would list its objects again for a read beyond the known end.
            let stops_at_end = !self.remote.transport().is_prompt && at < end;
            let Some(chunk) = reads.read(at, if stops_at_end { read_bytes.min(end.since(at)) } else { read_bytes })?
            else {
                corrupt_at = Some(at);
                return Ok((Bytes::new(), true));
            };
            read_bytes = width.read_bytes_after(read_bytes, started.elapsed());
            if let Some(cache) = cache {
                cache.write(at, &chunk.body).map_err(BindError::Io)?;
            }
            at = chunk.next;
            let is_at_end = chunk.up_to_date || (stops_at_end && at >= end);
            has_more = !chunk.body.is_empty() && !is_at_end;
            Ok((chunk.body.clone(), !has_more || at >= end))
        };
        prefetched(fetch, |bytes| {
            self.push(reader, bytes, sink)?;
            count(bytes.len(), reader.lsn());
            Ok(reader.is_done())
        })?;
        if let Some(Offset(at)) = corrupt_at
            && !reader.is_done()
        {
            let holder = self.remote.transport().holder;
            return Err(corrupt(&self.remote.url(), reader, format!("the {holder} has lost the bytes at offset {at}")));
        }
        if !reader.is_done() && !has_more && reader.next() != reader.offset() {
            return Err(corrupt(&self.remote.url(), reader, "it ends inside a batch"));
        }
        Ok(())
    }

    pub fn push(&self, reader: &mut StreamReader, bytes: &[u8], sink: &mut dyn Sink) -> Result<(), StreamError> {
        reader.push(bytes, sink).map_err(|fault| match fault {
            StreamFault::Sink(error) if error.kind() != io::ErrorKind::InvalidData => BindError::Io(error).into(),
            fault => corrupt(&self.remote.url(), reader, fault),
        })
    }
}

/// Fetches the next response while `apply` handles the current one. Either returns `true` to finish.
fn prefetched(
    mut fetch: impl FnMut() -> Result<(Bytes, bool), StreamError> + Send,
    mut apply: impl FnMut(&[u8]) -> Result<bool, StreamError>,
) -> Result<(), StreamError> {
    let threaded = std::thread::scope(|scope| {
        let (sender, responses) = sync_channel(0);
        let fetch = &mut fetch;
        let fetch_all = move || loop {
            let response = fetch();
            let last = !matches!(response, Ok((_, false)));
            if sender.send(response).is_err() || last {
                return;
            }
        };
        std::thread::Builder::new().spawn_scoped(scope, fetch_all).ok()?;
        Some(apply_all(responses, &mut apply))
    });
    threaded.unwrap_or_else(|| apply_all(std::iter::repeat_with(fetch), apply))
}

fn apply_all(
    responses: impl IntoIterator<Item = Result<(Bytes, bool), StreamError>>,
    mut apply: impl FnMut(&[u8]) -> Result<bool, StreamError>,
) -> Result<(), StreamError> {
    for response in responses {
        let (bytes, is_last) = response?;
        let is_done = apply(&bytes)?;
        if is_done || is_last {
            break;
        }
    }
    Ok(())
}

fn is_interruption(error: &StreamError) -> bool {
    matches!(
        error,
        StreamError::Unreachable { .. }
            | StreamError::Refused { .. }
            | StreamError::NotFound { .. }
            | StreamError::Retained { .. }
    )
}

/// The error for a stream that cannot be applied any further, with the way to recover what precedes the fault.
fn corrupt(url: &str, reader: &StreamReader, fault: impl std::fmt::Display) -> StreamError {
    let found = match reader.lsn() {
        0 => fault.to_string(),
        good => format!(
            "{fault}. The last good commit is {good}; recover it with `highwater db restore --commit {good} {url} FILE`"
        ),
    };
    StreamError::Damaged { url: url.to_owned(), offset: reader.offset().0, found }
}

impl Sink for Restoring {
    fn record_bytes(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.push(bytes)
    }

    fn void(&mut self) {
        Restoring::void(self);
    }

    fn committed(&mut self, _lsn: u64) -> io::Result<()> {
        Ok(())
    }
}
