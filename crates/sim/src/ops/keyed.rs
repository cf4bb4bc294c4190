//! Append with a producer key. Every attempt sends the same write. Sequence number 0 claims the epoch.

use super::{CONTENT_TYPE, Draft};
use crate::message::{ClientRequest, WriteId};
use crate::oracle::register::{Key, WriteIntent};
use highwater_base::{Digest, Incarnation};
use highwater_stream::{Append, Operation, ProducerKey};

/// Registers a new keyed write for one incarnation.
pub fn keyed(draft: &mut Draft<'_>, path: &str, incarnation: Incarnation, key: Key) -> WriteId {
    let (_, body) = draft.body();
    draft.oracle.register.add(path, WriteIntent::Keyed(key), Some(incarnation), false, body)
}

impl Draft<'_> {
    /// One more attempt of a keyed write.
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
