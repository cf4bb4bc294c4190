//! Builds a simulated client's idempotent append and its retries. The write is registered with the oracle (the
//! simulator's model of the expected state), which checks the result.
//!
//! The server deduplicates such a *keyed* write by its producer key: producer ID, epoch and sequence number. Sequence
//! number 0 starts a new epoch, which fences the older ones.

use super::{CONTENT_TYPE, Draft};
use crate::message::{ClientRequest, WriteId};
use crate::oracle::register::{Key, WriteIntent};
use highwater_base::{Digest, Incarnation};
use highwater_stream::{Append, Operation, ProducerKey};

/// Registers a new keyed append, valid only for this incarnation of the stream. `attempt` builds its request.
pub fn keyed(context: &mut Draft<'_>, path: &str, incarnation: Incarnation, key: Key) -> WriteId {
    let (_, body) = context.random_body();
    context.oracle.register.add(path, WriteIntent::Keyed(key), Some(incarnation), false, body)
}

impl Draft<'_> {
    /// Builds the request for a registered keyed write. Every attempt is identical. `None` for any other write.
    #[must_use]
    pub fn attempt(&self, write: WriteId) -> Option<ClientRequest> {
        let record = self.oracle.register.get(write)?;
        let WriteIntent::Keyed(Key { producer, epoch, seq }) = &record.deed else { return None };
        let digest = Some(Digest::of(&record.body));
        let operation = Operation::Append(Append {
            incarnation: record.token,
            producer: Some(ProducerKey { id: producer.clone(), epoch: *epoch, seq: *seq, digest }),
            body_fault: None,
            content_type: Some(CONTENT_TYPE.to_owned()),
            stream_seq: None,
            close: false,
            body: record.body.clone(),
        });
        Some(ClientRequest::Write { path: record.path.clone(), operation, write })
    }
}
