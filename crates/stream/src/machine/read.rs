//! Read-only queries: a stream's state, and the range that a read may return.

use super::Machine;
use crate::append::{check_incarnation, key_context};
use crate::command::ProducerKey;
use crate::outcome::{Head, Outcome, ReadFrom, ReadScope, StreamRejection};
use crate::producer;
use crate::state::Lifetime;
use highwater_base::{Incarnation, Millis, Offset};

impl Machine {
    /// The stream's state at time `at`, for `HEAD`.
    /// # Errors
    /// `StreamNotFound`.
    pub fn head(&self, path: &str, at: Millis) -> Result<Head, StreamRejection> {
        let (_, stream) = self.find(path, at).ok_or_else(|| self.missing_stream_error(path))?;
        let identity = stream.identity(&self.group);
        Ok(Head {
            incarnation: identity.incarnation,
            next: stream.next,
            retained: stream.retained,
            closed: stream.closed,
            content_type: stream.content_type.as_ref().to_owned(),
            previous: identity.previous,
            expiry: stream.lifetime().map(Lifetime::expiry),
            snapshot: stream.snapshot().map(|snapshot| snapshot.head),
        })
    }

    /// Validates a read and returns its allowed range. `Start` means offset 0, so a read from the start never silently
    /// skips bytes that a snapshot replaced. Under a retention policy, it means the oldest byte that is left.
    /// # Errors
    /// `StreamNotFound`, then `Gone` or `OffsetOutOfRange`, and only then `IncarnationMismatch`. `Inherited` for a
    /// valid read that begins before a fork's own bytes.
    pub fn check_read(
        &self,
        path: &str,
        at: Millis,
        incarnation: Option<Incarnation>,
        from: ReadFrom,
    ) -> Result<ReadScope, StreamRejection> {
        let (object, stream) = self.find(path, at).ok_or_else(|| self.missing_stream_error(path))?;
        let current = stream.identity(&self.group).incarnation;
        let start = match from {
            ReadFrom::Start if stream.retention().is_some() && stream.snapshot().is_none() => stream.retained,
            ReadFrom::Start => Offset(0),
            ReadFrom::Now => stream.next,
            ReadFrom::At(offset) => offset,
        };
        if start < stream.retained {
            return Err(StreamRejection::Gone { retained: stream.retained, incarnation: current });
        }
        if start > stream.next {
            return Err(StreamRejection::OffsetOutOfRange { next: stream.next, incarnation: current });
        }
        check_incarnation(stream, &self.group, incarnation)?;
        let scope = ReadScope {
            incarnation: current,
            object,
            start,
            retained: stream.retained,
            next: stream.next,
            closed: stream.closed,
            content_type: stream.content_type.as_ref().to_owned(),
        };
        match stream.origin() {
            Some(origin) if start < origin.offset => Err(StreamRejection::Inherited(Box::new((scope, origin.clone())))),
            _ => Ok(scope),
        }
    }

    /// Resolves a conditional keyed write from its headers alone, if it is a retry or a key conflict.
    ///
    /// Both results concern a write that has already applied, so they stay valid.
    #[must_use]
    pub fn early(
        &self,
        path: &str,
        at: Millis,
        incarnation: Incarnation,
        key: &ProducerKey,
    ) -> Option<Result<Outcome, StreamRejection>> {
        let (_, stream) = self.find(path, at)?;
        check_incarnation(stream, &self.group, Some(incarnation)).ok()?;
        let record = stream.producers.get(&key.id);
        producer::early(producer::check_key(record, key, key_context(stream, &self.group, true, stream.floor())))
    }
}
