//! One replica with its disk, driven as a node drives it.

use crate::message::Message;
use crate::replica::SpoolCopy;
use highwater_base::NodeId;
use highwater_cluster::ReplicaId;
use highwater_consensus::entry::ENTRY_HEADER_BYTES;
use highwater_consensus::{Archive, Base, Entry, EntryKind, HardState, RecoveredLog};
use std::sync::Arc;

/// A set of writes, one bit each.
pub type Writes = u8;

/// A log entry. One that begins an epoch has no write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Item {
    pub epoch: u8,
    pub write: Writes,
}

impl Item {
    fn of(entry: &Entry) -> Self {
        Self { epoch: entry.term as u8, write: entry.record.get(ENTRY_HEADER_BYTES).copied().unwrap_or(0) }
    }

    fn entry(self, index: u64) -> Entry {
        let term = self.epoch.into();
        let data = [self.write];
        let (kind, data) = if self.write == 0 { (EntryKind::Noop, &[][..]) } else { (EntryKind::Command, &data[..]) };
        Entry { index, term, kind, record: Entry::record(kind, term, data) }
    }
}

pub fn writes_in(items: &[Item]) -> Writes {
    items.iter().fold(0, |writes, item| writes | item.write)
}

/// What a restart finds.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Disk {
    pub id: ReplicaId,
    pub promised: u64,
    pub commit: u64,
    /// The LSN of the checkpoint, up to which the log is compacted.
    pub checkpoint: u64,
    /// From LSN 1.
    pub items: Vec<Item>,
    /// For the properties only: the writes that the replica has seen committed.
    pub known: Writes,
}

impl Disk {
    pub fn empty(id: ReplicaId) -> Self {
        Self { id, promised: 1, commit: 1, checkpoint: 1, items: vec![Item { epoch: 1, write: 0 }], known: 0 }
    }
}

struct Applied {
    checkpoint: u64,
    items: Vec<Item>,
}

impl Archive for Applied {
    fn base(&self) -> (u64, u64) {
        (self.checkpoint, self.items[self.checkpoint as usize - 1].epoch.into())
    }

    fn term(&self, lsn: u64) -> Option<u64> {
        let item = self.items.get(lsn.checked_sub(1)? as usize)?;
        (lsn >= self.checkpoint).then_some(item.epoch.into())
    }

    fn entry(&self, lsn: u64) -> Option<Entry> {
        let item = self.items.get(lsn.checked_sub(1)? as usize)?;
        (lsn > self.checkpoint).then(|| item.entry(lsn))
    }
}

#[derive(Clone, Hash)]
pub struct Replica {
    pub copy: SpoolCopy,
    pub disk: Disk,
    /// The disk after the next sync.
    pub written: Disk,
    /// The writes that it has seen committed, stored or not.
    pub known: Writes,
    /// The writes whose clients wait here.
    waiting: Writes,
}

/// What a replica did in one step.
#[derive(Default)]
pub struct Effects {
    pub acknowledged: Writes,
    pub truncated: Writes,
    pub messages: Vec<(ReplicaId, Message)>,
}

impl Replica {
    pub fn open(disk: Disk) -> Self {
        let index = disk.checkpoint;
        let term = disk.items[index as usize - 1].epoch.into();
        let hard_state = HardState { term: disk.promised, vote: 0, commit: disk.commit };
        let mut log = RecoveredLog::new(Base { index, term, hard_state, ..Base::bootstrap(NodeId(disk.id.0)) });
        for (lsn, item) in (1..).zip(&disk.items) {
            log.entry(item.entry(lsn)).expect("a stored log can be replayed");
        }
        log.take_committed();
        let archive = Applied { checkpoint: index, items: disk.items[..log.base().index as usize].to_vec() };
        let copy = SpoolCopy::open(disk.id, log, Arc::new(archive));
        Self { copy, written: disk.clone(), known: disk.known, disk, waiting: 0 }
    }

    pub fn is_primary(&self) -> bool {
        self.copy.primary.is_some()
    }

    pub fn is_synced(&self) -> bool {
        self.copy.log.pending_batches.is_empty()
    }

    pub fn writes(&self) -> Writes {
        writes_in(&self.written.items)
    }

    pub fn applied(&self) -> &[Item] {
        &self.disk.items[..self.copy.status().applied as usize]
    }

    /// Returns whether the replica took the write.
    pub fn propose(&mut self, write: Writes) -> bool {
        let record = Entry::record(EntryKind::Command, 0, &[write]).to_vec();
        let is_taken = self.copy.serving_epoch().is_some() && self.copy.propose(record).is_some();
        if is_taken {
            self.waiting |= write;
        }
        is_taken
    }

    /// Writes and applies what the replica has ready.
    pub fn run(&mut self) -> Effects {
        let mut effects = Effects::default();
        for round in 0.. {
            assert!(round < 8, "a replica runs out of work");
            if !self.copy.has_ready() {
                break;
            }
            let ready = self.copy.ready();
            for lsn in ready.proposals_lost {
                self.waiting &= !self.written.items[lsn as usize - 1].write;
            }
            if let Some(batch) = ready.batch {
                self.write_hard_state(batch.hard_state.expect("every batch has the promise"));
                if let Some(first) = batch.entries.first() {
                    assert!(first.index > self.written.commit, "a crash may keep the hard state without the entries");
                    effects.truncated |= writes_in(&self.written.items.split_off(first.index as usize - 1));
                }
                self.written.items.extend(batch.entries.iter().map(Item::of));
            }
            for entry in &ready.committed {
                effects.acknowledged |= self.apply(entry);
            }
            if !ready.committed.is_empty() {
                self.update_archive();
            }
        }
        effects.messages = self.copy.take_messages();
        self.copy.check_invariants().expect("the replica's invariants hold");
        assert!(self.is_primary() || self.waiting == 0, "a deposed primary responds to its clients");
        effects
    }

    /// Returns the entry's write if that acknowledges it.
    fn apply(&mut self, entry: &Entry) -> Writes {
        let item = Item::of(entry);
        assert_eq!(self.disk.items.get(entry.index as usize - 1), Some(&item), "only durable entries are applied");
        self.copy.applied(entry.index);
        let is_inherited = self.is_primary() && entry.term < self.copy.status().term;
        if !is_inherited && !self.copy.holds_lost_writes() {
            self.known |= writes_in(self.applied());
        }
        let acknowledged = self.waiting & item.write;
        self.waiting &= !acknowledged;
        acknowledged
    }

    fn update_archive(&mut self) {
        self.copy.log.archive = Arc::new(Applied { checkpoint: self.disk.checkpoint, items: self.applied().to_vec() });
    }

    fn write_hard_state(&mut self, state: HardState) {
        self.written.promised = state.term;
        self.written.commit = self.written.commit.max(state.commit);
        self.written.known = self.known;
    }

    pub fn sync(&mut self) {
        self.disk.clone_from(&self.written);
        self.copy.persisted(self.copy.batch_latest);
    }

    /// What a node does for an idle replica.
    pub fn store_commit(&mut self) {
        self.write_hard_state(self.copy.base().hard_state);
        self.sync();
    }

    pub fn checkpoint(&mut self) {
        self.written.checkpoint = self.copy.base().index;
        self.store_commit();
        self.update_archive();
    }

    /// The disk of a replica that installs this one's snapshot.
    pub fn snapshot(&self, id: ReplicaId, promised: u64) -> Disk {
        let Base { index, term, hard_state, .. } = self.copy.base();
        let items = self.applied().to_vec();
        Disk {
            id,
            promised: promised.max(term),
            commit: hard_state.commit,
            checkpoint: index,
            items,
            known: self.known,
        }
    }
}
