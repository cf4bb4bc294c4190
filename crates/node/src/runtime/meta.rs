//! The partition metadata that a checkpoint stores (`docs/formats/raft.md`).

use bytes::Bytes;
use highwater_base::codec::{DecodeError, Reader, Writer};
use highwater_base::{NodeId, wire};
use highwater_cluster::history::History;
use highwater_cluster::{PartitionId, ReplicaId};
use highwater_consensus::{Base, HardState};

#[derive(Debug, Clone)]
pub(crate) struct Meta {
    pub base: Base,
    /// The state machine's own bytes.
    pub machine: Bytes,
    pub replica: ReplicaId,
    /// The WAL position at which replay begins.
    pub position: u64,
    /// Checksums of the applied entries. A cluster member stores them only once every node supports protocol version 3.
    pub history: Option<History>,
}

impl Meta {
    /// The start of a log.
    pub fn new(base: Base, replica: ReplicaId) -> Self {
        Self { position: base.index.saturating_add(1), base, machine: Bytes::new(), replica, history: None }
    }

    pub fn encode(&self) -> Bytes {
        // Replay may meet entries that were later replaced, and must not take them for committed.
        let hard_state = HardState { commit: self.base.index, ..self.base.hard_state };
        let mut writer = Writer::new();
        writer.bytes(&Base { hard_state, ..self.base.clone() }.encode()).bytes(&self.machine);
        if self.history.is_some() || (self.replica, self.position) != (ReplicaId(1), self.base.index + 1) {
            writer.u64(self.replica.0).u64(self.position);
        }
        if let Some(history) = &self.history {
            writer.bytes(&wire::encode(&[], history));
        }
        writer.into_vec().into()
    }

    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let mut meta = Self::new(Base::decode(reader.bytes()?)?, ReplicaId(1));
        meta.machine = reader.bytes()?;
        if reader.remaining() > 0 {
            meta.replica = ReplicaId(reader.u64()?);
            meta.position = reader.u64()?;
        }
        if reader.remaining() > 0 {
            meta.history = Some(wire::decode(&reader.bytes()?)?);
        }
        reader.finish().map(|()| meta)
    }

    /// Reads the metadata of a PDS's checkpoint at entry `applied`. In directory layout 1 it holds only the machine's bytes.
    pub fn decode_pds(bytes: Bytes, applied: u64) -> Result<Self, DecodeError> {
        // The machine's bytes start with their version, whereas a `Meta` starts with a length of at least 16.
        if !matches!(bytes[..], [] | [1..16, 0, ..]) {
            return Self::decode(bytes);
        }
        let base = Base { index: applied, ..Base::bootstrap(NodeId(1)) };
        Ok(Self { machine: bytes, ..Self::new(base, ReplicaId(1)) })
    }

    /// Reads the metadata of any partition's checkpoint at entry `applied`.
    pub fn of_partition(id: PartitionId, bytes: Bytes, applied: u64) -> Result<Self, DecodeError> {
        if id == PartitionId::Pds { Self::decode_pds(bytes, applied) } else { Self::decode(bytes) }
    }

    /// The stored history, or one that knows only the last entry.
    pub fn history(&self) -> History {
        self.history.clone().unwrap_or_else(|| History::new(self.base.index, self.base.term))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_checkpoint_with_a_history_keeps_its_bytes() {
        let mut history = History::new(1, 1);
        (2..=6).for_each(|index| history.apply(index, 2, b"record"));
        let base = Base { index: 6, term: 2, ..Base::bootstrap(NodeId(1)) };
        let meta = Meta { history: Some(history), ..Meta::new(base, ReplicaId(1)) };
        let golden = Bytes::from_static(include_bytes!(concat!(env!("CARGO_MANIFEST_DIR"), "/golden/meta-2.bin")));
        assert_eq!(meta.encode(), golden);
        assert_eq!(Meta::decode(golden).expect("readable").history, meta.history);
    }
}
