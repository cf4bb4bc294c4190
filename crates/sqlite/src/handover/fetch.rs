//! Downloads the commits that a local database lacks from its stream, and applies them.

use super::apply::CatchUp;
use crate::batch::StreamFault;
use crate::bind::BindError;
use crate::engine::{Binding, Engine};
use crate::replicator::StreamError;
use crate::replicator::connect::Remote;
use crate::restore::source::{READ_BYTES, Report, RestoreProgress};
use bytes::Bytes;
use highwater_base::Offset;
use highwater_client::Head;
use std::io;

/// Stream bytes applied between two checks of a round's size. A few bytes of a record can stand for a page.
const STEP_BYTES: usize = 16 << 10;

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
pub(super) fn head_of(remote: &Remote, binding: &Binding) -> Result<Option<Head>, StreamError> {
    let Some(found) = remote.find()? else { return Ok(None) };
    let same = found.head.incarnation == binding.incarnation && found.identity.cluster_id == binding.cluster_id;
    Ok(same.then_some(found.head))
}

/// Applies commits up to `end`, where the stream ended. Stops early once it has written `bytes_max` of pages and applied at least one.
pub(super) fn round(
    engine: &Engine,
    remote: &Remote,
    end: Offset,
    download: Option<&Download>,
    bytes_max: u64,
    report: Report<'_>,
) -> Result<Round, StreamError> {
    let mut catch_up = CatchUp::begin(engine).map_err(BindError::Io)?;
    let start = catch_up.next();
    let first_lsn = catch_up.lsn();
    let incarnation = engine.meta().binding.incarnation;
    let mut unapplied = download.and_then(|download| download.bytes_from(start)).unwrap_or_default();
    let result = loop {
        let read = catch_up.next().since(start);
        let left = end.since(catch_up.next());
        report(RestoreProgress { bytes: read, bytes_total: read + left, lsn: catch_up.lsn() });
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
            unapplied = match remote.read(catch_up.next(), left.min(READ_BYTES), incarnation) {
                Ok(chunk) if chunk.body.is_empty() => break Err(StreamError::Replaced { url: remote.url() }),
                Ok(chunk) => chunk.body,
                Err(StreamError::Retained { .. }) => {
                    return Ok(Round::Diverged("retention has removed commits that the local file lacks".into()));
                }
                Err(error) => break Err(error),
            };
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
    catch_up.finish().map_err(BindError::Io)?;
    result
}
