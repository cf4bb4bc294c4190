//! Runs one snapshot attempt. If the server stores chunks, `incremental` does the work after the first checks.
//!
//! Otherwise this module rebuilds the images (copies of the database) from the stream, publishes them, reads them back,
//! and then advances retention, which deletes the history before the point-in-time window.

use super::policy::{PolicyInput, State};
use super::upload::{Verifier, bytes_max, upload};
use crate::formats::batch::Until;
use crate::formats::batch::manifest::{Image, MANIFEST_BYTES, Manifest};
use crate::formats::meta::Meta;
use crate::formats::record::encode_image;
use crate::local::bind::BindError;
use crate::local::engine::{Engine, Layout};
use crate::remote::replicator::StreamError;
use crate::remote::replicator::connect::RemoteStream;
use crate::remote::restore::History;
use crate::remote::restore::source::{Rebuilt, Report, Source};
use highwater_base::{Millis, Offset};
use highwater_client::code::Code;
use highwater_disk::{Disk, File, OpenMode};
use std::io;
use std::sync::Arc;

/// A server with a lower request limit gets whole images, in parts of any size.
const CHUNK_REQUEST_BYTES_MIN: u64 = 256 << 10;

/// After this many attempts in a row found corruption, a corrupt manifest is replaced, which gives up its older images.
/// A cluster repairs it from another replica before that.
const CORRUPT_ATTEMPTS_MAX: u32 = 5;

pub(super) struct Attempt<'a> {
    pub engine: &'a Engine,
    pub disk: &'a Arc<dyn Disk>,
    pub layout: &'a Layout,
    pub remote: &'a RemoteStream,
    /// Durable, so that after a power loss the owner never has to read what retention removed.
    pub meta: &'a Meta,
    pub input: PolicyInput,
    /// Whether the stream, if it ends at this offset, has nothing of another writer after this database's commits.
    pub is_last_writer: &'a dyn Fn(Offset) -> bool,
}

/// Why an attempt runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Trigger {
    Command,
    Idle,
    Busy,
}

impl Trigger {
    /// Whether the attempt checks every chunk that it uses, and replaces what is corrupt.
    pub fn repairs(self, state: &State) -> bool {
        self == Self::Command || state.corrupt_attempts > 0
    }
}

impl<'a> Attempt<'a> {
    pub fn run(mut self, state: &mut State, trigger: Trigger, report: Report<'_>) -> Result<(), StreamError> {
        let attempts_max = if self.remote.transport().has_replicas { CORRUPT_ATTEMPTS_MAX } else { 1 };
        let replacing = trigger == Trigger::Command || state.corrupt_attempts >= attempts_max;
        let mut source = self.find(state, replacing)?;
        // The server rejects an old epoch, but a copy of the owner's files has the current one until the owner restarts.
        // Older servers do not check at all.
        if !(self.is_last_writer)(source.snapshot.head.next) {
            if trigger != Trigger::Command {
                return Ok(());
            }
            let found = "with commits of another machine; take the snapshot there".to_owned();
            return Err(StreamError::refused(Code::Fenced, self.remote.url(), found));
        }
        state.outage_end_ms = source.snapshot.outage_end_ms.unwrap_or(0);
        state.outage_ms = source.snapshot.outage_ms.unwrap_or(0);
        self.input = state.without_outage(self.input.agreed_with(self.remote.server_time()));
        // A process of an older release that shares the database must be able to continue from the snapshot.
        let takes_chunks = source.snapshot.takes_chunks
            && (state.incremental || !self.engine.shared.uses_old_formats())
            && source.snapshot.head.request_bytes_max.is_none_or(|max| max >= CHUNK_REQUEST_BYTES_MIN);
        let repairs = takes_chunks && trigger.repairs(state);
        self.examine_despite_damage(repairs, &source, state)?;
        let wanted =
            trigger == Trigger::Command || state.is_outdated(self.input) || state.has_overdue_history(self.input);
        let publishes = wanted && self.meta.acknowledged_lsn > state.commit;
        let takes_image = publishes || (repairs && self.meta.acknowledged_lsn > 0);
        if takes_chunks && (takes_image || source.manifest.is_chunked()) {
            return self.run_incremental(source, state, (trigger, takes_image), report);
        }
        if publishes {
            self.publish(&source, report)?;
            source = self.find(state, false)?;
        }
        let images = &source.manifest.images;
        let expired = images.iter().map(|image| image.boundary).find(|at| self.input.has_expired(*at));
        let limit = if publishes && trigger == Trigger::Busy { self.input.trailing_limit() } else { u64::MAX };
        let retained = expired.map(|at| at.offset.0.min(limit)).filter(|offset| *offset > state.retained_offset);
        let to_verify = if publishes || retained.is_some() { &images[..] } else { &[] };
        for image in to_verify {
            let mut verifier = Verifier::new(image.bytes.end - image.bytes.start).map_err(BindError::Io)?;
            source.read_snapshot(image.bytes.clone(), &mut |bytes| verifier.push(bytes))?;
        }
        if let Some(offset) = retained {
            self.check_window()?;
            source.change(|snapshots| snapshots.retain(Offset(offset)))?;
            source = self.find(state, false)?;
            self.examine(&source, state)?;
        }
        Ok(())
    }

    /// Finds the time of the oldest commit that retention can remove, unless it is known.
    pub fn examine(&self, source: &Source<'_>, state: &mut State) -> Result<(), StreamError> {
        let oldest = source.oldest();
        if state.oldest_commit_ms.is_none()
            && self.input.retention_ms.is_some()
            && self.meta.acknowledged_lsn > oldest.lsn
            && oldest.offset >= source.snapshot.head.retained
        {
            let mut reader = source.reader(oldest, Until { lsn: oldest.lsn + 1, time: Millis(0) });
            source.replay_briefly(&mut reader, &mut History::default())?;
            // A commit of the first release has no time.
            state.oldest_commit_ms = Some(reader.stopped_at().map_or(self.input.now_ms, |time| time.0));
        }
        state.examined_offset = self.input.stream_end;
        Ok(())
    }

    /// As [`Self::examine`]. With `repairs`, a commit that is lost for good counts as made now, so that it is not looked
    /// for again and again.
    pub fn examine_despite_damage(
        &self,
        repairs: bool,
        source: &Source<'_>,
        state: &mut State,
    ) -> Result<(), StreamError> {
        let examined = ignore_corruption(repairs, self.examine(source, state))?;
        if examined.is_none() && !self.remote.transport().has_replicas {
            state.oldest_commit_ms = Some(self.input.now_ms);
        }
        Ok(())
    }

    /// The owner may have extended the window during the attempt.
    pub fn check_window(&self) -> Result<(), StreamError> {
        if crate::local::settings::retention_ms(&**self.disk, &self.layout.database) == self.input.retention_ms {
            return Ok(());
        }
        Err(BindError::Io(io::Error::other("the retention window changed during the snapshot; nothing was deleted"))
            .into())
    }

    /// Reads the stream's current snapshot, and updates `state` from it. See [`Source::open_with`] for `replacing`.
    pub fn find(&self, state: &mut State, replacing: bool) -> Result<Source<'a>, StreamError> {
        let source = Source { by_arrival: true, ..Source::open_with(self.remote, replacing)? };
        let binding = &self.meta.binding;
        if source.found.head.incarnation != binding.incarnation
            || source.found.identity.cluster_id != binding.cluster_id
        {
            return Err(StreamError::Replaced { url: self.remote.url() });
        }
        let images = &source.manifest.images;
        let latest = images.first().map(|image| image.boundary).unwrap_or_default();
        state.offset = latest.offset.0;
        state.commit = latest.lsn;
        state.commit_ms = images.first().and_then(|image| image.restorable().time).map(|time| time.0);
        state.incremental = !images.is_empty() && source.manifest.is_chunked();
        state.bytes = if state.incremental { images.first() } else { images.last() }.map_or(0, |image| image.bytes.end);
        if state.retained_offset != source.snapshot.head.retained.0 {
            state.oldest_commit_ms = None;
        }
        state.retained_offset = source.snapshot.head.retained.0;
        state.retention_ms = source.manifest.retention_ms;
        Ok(source)
    }

    /// Working copies must not take the space that commits need.
    pub fn require_space(&self, databases: u64) -> Result<(), BindError> {
        let io_error = BindError::io(self.layout);
        let needed = databases * self.input.database_bytes;
        if self.disk.free_bytes(&self.layout.folder).map_err(&io_error)? < needed {
            let text = format!("a snapshot needs {needed} bytes of free space");
            return Err(io_error(io::Error::new(io::ErrorKind::StorageFull, text)));
        }
        Ok(())
    }

    fn publish(&self, source: &Source<'_>, report: Report<'_>) -> Result<(), StreamError> {
        // Also shows a missing permission before the expensive part.
        if source.snapshot.bytes_max.is_some() {
            source.change(|snapshots| snapshots.discard_parts())?;
        }
        let io_error = BindError::io(self.layout);
        let path = self.layout.folder.join("snapshot.new");
        self.require_space(3)?;
        let file = self.disk.open(&path, OpenMode::Create).map_err(&io_error)?;
        self.disk.remove(&path).map_err(&io_error)?;

        let mut manifest = Manifest {
            retention_ms: self.input.retention_ms,
            window_start: source.manifest.window_start,
            images: Vec::new(),
        };
        let mut add = |manifest: &mut Manifest, until, keep: &dyn Fn(&Rebuilt) -> bool| {
            let rebuilt = source.rebuild_once(self.disk, &self.layout.snapshot_copy(), until, report)?;
            manifest.window_start = rebuilt.reader.stopped_at().or(manifest.window_start);
            let written =
                if keep(&rebuilt) { append_image(manifest, &*file, &rebuilt, bytes_max(source)) } else { Ok(()) };
            written.and(rebuilt.restoring.abandon()).map_err(&io_error)?;
            Ok::<_, StreamError>(rebuilt.reader.boundary())
        };
        let commit = self.meta.acknowledged_lsn;
        let latest = add(&mut manifest, Until::commit(commit), &|rebuilt| rebuilt.reader.lsn() == commit)?;
        if latest.lsn != commit {
            return Err(StreamError::NoCommit { url: self.remote.url(), commit, last: latest.lsn });
        }
        let oldest = source.oldest();
        let cutoff =
            self.input.cutoff().map(Millis).filter(|cutoff| Some(*cutoff) >= manifest.window_start.max(oldest.time));
        if !self.input.has_expired(latest) {
            if let Some(time) = cutoff {
                add(&mut manifest, Until { lsn: commit, time }, &|rebuilt| {
                    self.input.has_expired(rebuilt.reader.boundary())
                })?;
            }
            if manifest.images.len() == 1 && oldest.lsn > 0 {
                add(&mut manifest, Until::commit(oldest.lsn), &|_| true)?;
            }
        }
        upload(source, &manifest, &*file, || self.check_window())
    }
}

fn append_image(
    manifest: &mut Manifest,
    file: &dyn File,
    Rebuilt { restoring, reader }: &Rebuilt,
    bytes_max: u64,
) -> io::Result<()> {
    let start = manifest.images.last().map_or(MANIFEST_BYTES as u64, |image| image.bytes.end);
    let boundary = reader.boundary();
    let mut end = start;
    let mut write = |bytes: &[u8]| {
        file.write_at(bytes, end)?;
        end += bytes.len() as u64;
        let too_large =
            || format!("{}: the server takes {bytes_max} bytes; all history is kept", Code::SnapshotTooLarge);
        if end > bytes_max { Err(io::Error::other(too_large())) } else { Ok(()) }
    };
    let shape = (restoring.page_size(), restoring.pages());
    if encode_image(
        boundary.lsn,
        boundary.time,
        shape,
        &mut |number, page| restoring.read_page(number, page),
        &mut write,
    )? != restoring.checksum()
    {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "the snapshot's working copy is corrupt"));
    }
    manifest.images.push(Image { boundary, bytes: start..end, chunked: None });
    Ok(())
}

/// With `repairs`, turns corruption on the server into `None`.
pub(super) fn ignore_corruption<T>(repairs: bool, result: Result<T, StreamError>) -> Result<Option<T>, StreamError> {
    match result {
        Err(StreamError::Damaged { .. }) if repairs => Ok(None),
        result => result.map(Some),
    }
}
