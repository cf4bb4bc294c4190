//! Downloads the commits that a local database lacks from its stream, and applies them.

use super::apply::CatchUp;
use super::partial;
use crate::formats::batch::{Sink, StreamFault, StreamReader};
use crate::local::bind::BindError;
use crate::local::engine::{Acknowledgement, Binding, Engine};
use crate::remote::replicator::StreamError;
use crate::remote::replicator::connect::RemoteStream;
use crate::remote::restore::source::{READ_BYTES, Report, RestoreProgress};
use bytes::Bytes;
use highwater_base::{Incarnation, Offset};
use highwater_client::{Head, ReadResponse};
use std::io;

/// Stream bytes applied between two checks of a round's size. A few bytes of a record can stand for a page.
const STEP_BYTES: usize = 16 << 10;
/// Another node may have an intact copy.
const DAMAGE_REPORTS_MAX: u32 = 3;

/// How a round of catching up ended.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Round {
    /// The database holds every commit up to the head.
    Complete,
    /// The round reached its size limit.
    Partial,
    /// The stream does not continue the local file, for this reason. Only a restore helps.
    Diverged(String),
}

/// Bytes of the stream that were read before the write lock was taken.
#[derive(Clone)]
pub(crate) struct Download {
    pub start: Offset,
    pub bytes: Bytes,
    /// Whether the stream ended there.
    pub is_complete: bool,
}

impl Download {
    pub fn end(&self) -> Offset {
        Offset(self.start.0 + self.bytes.len() as u64)
    }

    fn bytes_from(&self, at: Offset) -> Option<Bytes> {
        (self.start..self.end()).contains(&at).then(|| self.bytes.slice(at.since(self.start) as usize..))
    }
}

/// The stream's head. `None` if the URL serves another stream now, or another history of it.
pub(super) fn head_of(remote: &RemoteStream, binding: &Binding) -> Result<Option<Head>, StreamError> {
    let Some(found) = remote.find()? else { return Ok(None) };
    let same = found.head.incarnation == binding.incarnation && found.identity.cluster_id == binding.cluster_id;
    Ok(same.then_some(found.head))
}

/// Unlike a plain read, it does not wait for damage to pass.
pub(super) fn read_intact(
    remote: &RemoteStream,
    at: Offset,
    bytes_max: u64,
    incarnation: Incarnation,
) -> Result<ReadResponse, StreamError> {
    let damaged =
        || StreamError::Damaged { url: remote.url(), offset: at.0, found: "its bytes are lost or corrupt".into() };
    remote.read_unless_corrupt(at, bytes_max, incarnation, DAMAGE_REPORTS_MAX)?.ok_or_else(damaged)
}

struct Discard;

impl Sink for Discard {
    fn record_bytes(&mut self, _: &[u8]) -> io::Result<()> {
        Ok(())
    }

    fn void(&mut self) {}

    fn committed(&mut self, _: u64) -> io::Result<()> {
        Ok(())
    }
}

/// Only stores a download that does not complete the commit at which `unfinished` stopped, because a round would apply
/// that commit's pages from its start. Returns `false` if a round is needed.
pub(super) fn set_aside(
    engine: &Engine,
    unfinished: &mut Option<StreamReader>,
    download: &Download,
) -> io::Result<bool> {
    let progress = engine.progress();
    let is_next = |reader: &StreamReader| reader.next() == download.start && reader.offset() == progress.stream_end;
    let Some(mut reader) = unfinished.take().filter(is_next) else { return Ok(false) };
    if reader.push(&download.bytes, &mut Discard).is_err()
        || reader.lsn() != progress.acknowledged_lsn
        || !reader.is_inside_commit()
    {
        return Ok(false);
    }
    assert!(reader.offset() >= progress.stream_end, "a standby's position in the stream must never decrease");
    partial::keep(engine, reader.boundary().offset, download.start, &download.bytes)?;
    engine.save_acknowledged(Acknowledgement {
        upto: progress.acknowledged,
        stream_end: reader.offset(),
        next_seq: 0,
    })?;
    *unfinished = Some(reader);
    Ok(true)
}

/// The stream's bytes from `at` on, from the server only if this machine does not have them.
fn read(
    engine: &Engine,
    remote: &RemoteStream,
    download: Option<&Download>,
    at: Offset,
    bytes_max: u64,
) -> Result<Bytes, StreamError> {
    if let Some(mut bytes) =
        download.and_then(|download| download.bytes_from(at)).or_else(|| partial::read(engine, at, bytes_max))
    {
        bytes.truncate(bytes_max as usize);
        return Ok(bytes);
    }
    let starts = download.map(|download| download.start).into_iter().chain([partial::range(engine).start]);
    let missing = starts.filter(|start| *start > at).map(|start| start.since(at)).fold(bytes_max, u64::min);
    Ok(read_intact(remote, at, missing, engine.binding().incarnation)?.body)
}

/// Applies commits up to `end`, where the stream ended. Stops early once it has written `bytes_max` of pages and applied at least one.
pub(super) fn round(
    engine: &Engine,
    remote: &RemoteStream,
    end: Offset,
    download: Option<&Download>,
    bytes_max: u64,
    report: Report<'_>,
    unfinished: &mut Option<StreamReader>,
) -> Result<Round, StreamError> {
    let mut catch_up = CatchUp::begin(engine).map_err(BindError::Io)?;
    let start = catch_up.next();
    let first_lsn = catch_up.lsn();
    let mut chunk = (start, Bytes::new());
    let mut unapplied = Bytes::new();
    let result = loop {
        let done = catch_up.next().since(start);
        let left = end.since(catch_up.next());
        report(RestoreProgress { bytes: done, bytes_total: done + left, lsn: catch_up.lsn() });
        if left == 0 && catch_up.lsn() < engine.progress().last_lsn {
            return Ok(Round::Diverged("the stream lacks commits of the local file".into()));
        }
        if left == 0 {
            break Ok(Round::Complete);
        }
        if catch_up.applied_bytes() >= bytes_max && catch_up.lsn() > first_lsn {
            break Ok(Round::Partial);
        }
        if unapplied.is_empty() {
            // Without space for them, the next round downloads these bytes again.
            drop(partial::keep(engine, catch_up.resume_at(), chunk.0, &chunk.1));
            unapplied = match read(engine, remote, download, catch_up.next(), left.min(READ_BYTES)) {
                Ok(bytes) if bytes.is_empty() => break Err(StreamError::Replaced { url: remote.url() }),
                Ok(bytes) => bytes,
                Err(StreamError::Retained { .. }) => {
                    return Ok(Round::Diverged("retention has removed commits that the local file lacks".into()));
                }
                Err(error) => break Err(error),
            };
            chunk = (catch_up.next(), unapplied.clone());
        }
        let step = unapplied.split_to(unapplied.len().min(STEP_BYTES));
        match catch_up.push(&step) {
            Ok(()) => {}
            // The reader may be in the middle of a batch, so its position is not saved.
            Err(StreamFault::Sink(error)) if error.kind() != io::ErrorKind::InvalidData => {
                return Err(BindError::Io(error).into());
            }
            Err(fault) => return Ok(Round::Diverged(fault.to_string())),
        }
    };
    // Saving releases the log below that commit, and the next round begins after it.
    assert!(catch_up.lsn() >= first_lsn, "a round never goes back to an earlier commit");
    catch_up.save().map_err(BindError::Io)?;
    partial::keep(engine, catch_up.resume_at(), chunk.0, &chunk.1).map_err(BindError::Io)?;
    *unfinished = catch_up.into_unfinished();
    result
}
