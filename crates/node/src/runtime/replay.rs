//! Opens a partition's checkpoint and replays its WAL frames.

use super::checkpoint::CheckpointState;
use super::earlier::EarlierFrames;
use super::error::PartitionError;
use super::journal::{FRAME_BASE, FRAME_ENTRY, FRAME_HARD_STATE, FRAME_INDEX, Journal, Stored};
use super::meta::Meta;
use super::stores::Stores;
use bytes::Bytes;
use highwater_base::NodeId;
use highwater_base::codec::Reader;
use highwater_cluster::{Lineage, PartitionId, ReplicaId};
use highwater_consensus::{Archive as _, Base, ConfState, Entry, EntryKind, HardState, RecoveredLog};
use highwater_store::{GenerationId, Opening, Store};
use highwater_wal::{Location, LogReader, ReplayedFrame};
use std::any::Any;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

/// A machine's own bytes, and the objects that changed since its last checkpoint (`None` if deleted).
pub(crate) type Changes = (Bytes, Vec<(u64, Option<Bytes>)>);

/// The replicated state of a service.
pub(crate) trait StateMachine: Any + Send {
    /// Applies a command during recovery. May read the store.
    fn replay(&mut self, entry: &Entry, location: Location, store: &mut Store) -> Result<(), PartitionError>;

    fn checkpoint(&mut self) -> Changes;

    /// Whether a restore must call [`Self::detach`] even if the partition has no other members.
    fn stores_replica_ids(&self) -> bool {
        false
    }

    /// Starts a new lineage (a continuous history) in a PDS that was moved or restored here.
    fn adopt(&mut self, _lineage: Lineage) {}

    /// Forgets the cluster that this state came from.
    fn detach(&mut self, _node: NodeId) {}
}

/// Loads a partition's machine from its checkpoint, within a memory budget in bytes.
pub(crate) type LoadMachine =
    fn(PartitionId, Bytes, Opening, u64) -> Result<(Box<dyn StateMachine>, Store), PartitionError>;

/// Everything needed to open a partition of this node.
pub(crate) struct Opener {
    pub stores: Stores,
    pub options: highwater_store::Options,
    pub log: LogReader,
    pub node: NodeId,
    pub hot_bytes_max: u64,
    pub load: LoadMachine,
    pub offloading: Option<Offloading>,
    /// Set at shutdown, so that it does not wait for a job that loads a large checkpoint.
    pub is_closing: Arc<AtomicBool>,
}

/// How a replica that is being fetched moves its data files to the object store.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Offloading {
    pub generation: GenerationId,
    /// The limit on the local data files of all partitions.
    pub local_bytes_max: u64,
    /// Random for each process, so that object names are not reused.
    pub nonce: u64,
}

/// A partition that is open and not yet running.
pub(crate) struct Replay {
    pub directory: PathBuf,
    pub replica: ReplicaId,
    pub store: Store,
    pub machine: Box<dyn StateMachine>,
    pub log: RecoveredLog,
    pub journal: Journal,
    pub checkpoint: CheckpointState,
    /// Whether a checkpoint or the first record was found.
    pub begun: bool,
    /// Frames before this position are covered by the checkpoint.
    pub start: u64,
    /// Whether its checkpoint stores entry checksums (`History`), so that the next one may too.
    stores_history: bool,
    /// An entry's position minus its index, wrapping.
    offset: u64,
    earlier: EarlierFrames,
}

impl Opener {
    pub(super) fn options(&self, number: u32) -> highwater_store::Options {
        // The PDS directory must stay complete by itself.
        let cold = self.options.cold.clone().filter(|_| self.stores.id(number) != PartitionId::Pds);
        highwater_store::Options { cold, ..self.options.clone() }
    }

    /// Reads the metadata of a PDS's latest intact checkpoint, without cleaning up its directory.
    pub fn pds_meta(&self, directory: &Path) -> Result<Meta, PartitionError> {
        let options = self.options(PartitionId::Pds.number(self.stores.groups));
        let opening = Store::opening(Arc::clone(&self.stores.disk), directory, PartitionId::Pds.owner(), options)?;
        Meta::decode_pds(opening.meta().clone(), opening.applied()).map_err(PartitionError::CorruptCheckpoint)
    }

    /// Opens the store in `directory`, or creates an empty one. With `adopt`, first records it as that replica's.
    pub fn open(
        &self,
        number: u32,
        directory: PathBuf,
        adopt: Option<Meta>,
        retains: bool,
    ) -> Result<Replay, PartitionError> {
        let owner = self.stores.owner(number);
        let opening = Store::opening(Arc::clone(&self.stores.disk), &directory, owner, self.options(number))
            .map_err(PartitionError::OpenStore)?
            .interrupted_by(Arc::clone(&self.is_closing));
        let stored = if opening.meta().is_empty() {
            None
        } else if self.stores.id(number) == PartitionId::Pds {
            Some(
                Meta::decode_pds(opening.meta().clone(), opening.applied())
                    .map_err(PartitionError::CorruptCheckpoint)?,
            )
        } else {
            Some(Meta::decode(opening.meta().clone()).map_err(PartitionError::CorruptCheckpoint)?)
        };
        if stored.as_ref().map_or(0, |meta| meta.base.index) != opening.applied() {
            return Err(PartitionError::MetadataMismatch { applied: opening.applied() });
        }
        let adopted = adopt.is_some();
        let begun = adopted || stored.is_some();
        let meta = adopt.or(stored).unwrap_or_else(|| Meta::new(Base::bootstrap(self.node), ReplicaId(self.node.0)));
        let mut journal =
            Journal::new(owner, self.log.clone(), (meta.base.index, meta.base.term), meta.position, retains);
        journal.history = meta.history();
        let Meta { base, machine, replica, position, history } = meta;
        let (machine, store) = (self.load)(self.stores.id(number), machine, opening, self.hot_bytes_max)?;
        let mut replay = Replay {
            directory,
            replica,
            store,
            machine,
            journal,
            stores_history: history.is_some(),
            checkpoint: CheckpointState::default(),
            begun,
            start: position,
            offset: position.wrapping_sub(base.index + 1),
            earlier: EarlierFrames::default(),
            log: RecoveredLog::new(base),
        };
        if adopted {
            replay.write_checkpoint(&self.log)?;
        }
        Ok(replay)
    }
}

/// Checks that there is no gap between a checkpoint and the WAL. The WAL releases only what a checkpoint covered, so a
/// gap means that a later checkpoint was lost.
pub(crate) fn check_no_wal_gap(start: u64, released: u64) -> Result<(), PartitionError> {
    if released > start {
        return Err(PartitionError::WalGap { checkpointed: start - 1, released });
    }
    Ok(())
}

impl Replay {
    /// Checks that the WAL, which has released the positions below `released`, continues this checkpoint.
    pub fn check_continued(&self, released: u64) -> Result<(), PartitionError> {
        check_no_wal_gap(if self.begun { self.start } else { 1 }, released)
    }

    /// Takes the next frame, in the order of the WAL.
    pub fn take(&mut self, frame: ReplayedFrame) -> Result<(), PartitionError> {
        if self.journal.retains && frame.position <= self.start {
            self.earlier.add(&frame);
        }
        let ReplayedFrame { kind, position, location, payload, .. } = frame;
        let corrupt = |source| PartitionError::CorruptFrame { position, source };
        self.checkpoint.logged(location);
        self.begun |= kind == FRAME_BASE;
        if !self.begun {
            return Err(PartitionError::MissingFirstRecord);
        }
        if position < self.start {
            return Ok(());
        }
        let journal = &mut self.journal;
        journal.next = journal.next.max(position.saturating_add(1));
        journal.durable = journal.next;
        journal.next_index = None;
        match kind {
            FRAME_INDEX => self.offset = position.wrapping_sub(Reader::new(payload).u64().map_err(corrupt)?),
            FRAME_ENTRY => {
                let index = position.wrapping_sub(self.offset);
                let entry = Entry::decode(index, payload).map_err(corrupt)?;
                journal.next_index = index.checked_add(1).filter(|_| journal.next - 1 == position);
                // An entry that was only rewritten to a newer WAL segment must not truncate the entries after it.
                if self.log.term(index) != Some(entry.term) {
                    self.log.entry(entry)?;
                    journal.store(index, Stored { position, location });
                }
            }
            FRAME_HARD_STATE => {
                self.log.hard_state(HardState::decode(payload).map_err(corrupt)?);
                // Applied as early as possible, so that a long log is never in memory as a whole.
                for entry in self.log.take_committed() {
                    self.apply(&entry)?;
                }
            }
            other => return Err(PartitionError::UnknownFrame(other)),
        }
        Ok(())
    }

    /// Keeps the entries that precede the checkpoint for lagging replicas. Call it after the last frame.
    pub fn retain_earlier_entries(&mut self) {
        let (last_index, _) = self.journal.retained.base();
        self.journal.retain_earlier(&std::mem::take(&mut self.earlier).into_entries(self.start, last_index));
    }

    fn apply(&mut self, entry: &Entry) -> Result<(), PartitionError> {
        if entry.kind == EntryKind::Command {
            self.machine.replay(entry, self.journal.location(entry)?, &mut self.store)?;
        }
        self.journal.applied(entry);
        Ok(())
    }

    /// Rejects a replica that has no records, or that is a cluster member's and belongs to another node.
    pub fn check_origin(&self, node: NodeId, is_member: bool) -> Result<(), PartitionError> {
        if !self.begun {
            return Err(PartitionError::MissingFiles);
        }
        if is_member && self.replica.node() != node.0 {
            return Err(PartitionError::OtherNode(self.replica.node()));
        }
        Ok(())
    }

    /// Whether the replica has, or had, members on other nodes.
    pub fn is_shared(&self, node: NodeId) -> bool {
        let (base, entries) = self.log.clone().into_parts();
        let changed = entries.iter().any(|entry| entry.kind == EntryKind::Membership);
        changed || self.replica.0 != node.0 || base.conf_state != ConfState::lone(node)
    }

    /// Applies the whole log, committed or not. The replica must never take part in its group again.
    pub fn apply_all(&mut self) -> Result<(), PartitionError> {
        let (mut base, entries) = self.log.clone().into_parts();
        for entry in &entries {
            self.apply(entry)?;
            base.index = entry.index;
            base.term = entry.term;
        }
        self.log = RecoveredLog::new(base);
        self.journal.next_index = None;
        Ok(())
    }

    /// Applies the whole log and makes `node` the only member, durably. For a restore or a forced recovery.
    pub fn detach(&mut self, node: NodeId, wal: &LogReader) -> Result<(), PartitionError> {
        self.apply_all()?;
        let mut base = Base { conf_state: ConfState::lone(node), ..self.log.base().clone() };
        base.hard_state.commit = base.index;
        self.log = RecoveredLog::new(base);
        self.replica = ReplicaId(node.0);
        self.machine.detach(node);
        self.write_checkpoint(wal)
    }

    /// Stores everything that was applied.
    pub fn write_checkpoint(&mut self, wal: &LogReader) -> Result<(), PartitionError> {
        let (machine, changed) = self.machine.checkpoint();
        let base = self.log.base().clone();
        let history = self.stores_history.then(|| self.journal.history.clone());
        let meta = Meta { base, machine, replica: self.replica, position: self.journal.resume_position(), history };
        let done = self.store.begin_checkpoint(meta.base.index, meta.encode(), changed).run(wal);
        drop(self.store.finish_checkpoint(done.map_err(|error| PartitionError::WriteCheckpoint(Box::new(error)))?));
        Ok(())
    }
}
