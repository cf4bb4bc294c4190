//! What a checkpoint records about its partition (`docs/formats/raft.md`).

use bytes::Bytes;
use highwater_base::codec::{DecodeError, Reader, Writer};
use highwater_cluster::ReplicaId;
use highwater_consensus::{Base, HardState};

#[derive(Debug, Clone)]
pub(crate) struct Meta {
    pub base: Base,
    /// The state machine's own bytes.
    pub machine: Bytes,
    pub replica: ReplicaId,
    /// The WAL position at which replay begins.
    pub position: u64,
}

impl Meta {
    /// The start of a log.
    pub fn new(base: Base, replica: ReplicaId) -> Self {
        Self { position: base.index.saturating_add(1), base, machine: Bytes::new(), replica }
    }

    pub fn encode(&self) -> Bytes {
        // Replay may meet entries that were later replaced, and must not take them for committed.
        let hard_state = HardState { commit: self.base.index, ..self.base.hard_state };
        let mut writer = Writer::new();
        writer.bytes(&Base { hard_state, ..self.base.clone() }.encode()).bytes(&self.machine);
        if (self.replica, self.position) != (ReplicaId(1), self.base.index + 1) {
            writer.u64(self.replica.0).u64(self.position);
        }
        writer.into_vec().into()
    }

    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let mut meta = Self::new(Base::decode(reader.bytes()?)?, ReplicaId(1));
        meta.machine = reader.bytes()?;
        if reader.remaining() > 0 {
            (meta.replica, meta.position) = (ReplicaId(reader.u64()?), reader.u64()?);
        }
        reader.finish().map(|()| meta)
    }
}
