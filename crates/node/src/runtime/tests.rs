//! Tests the replay of a follower's WAL frames after checkpoints, segment reclamation and power loss.

use super::error::PartitionError;
use super::meta::Meta;
use super::replay::{Changes, Opener, Replay, StateMachine};
use super::stores::Stores;
use highwater_base::{NodeId, OwnerId};
use highwater_cluster::ReplicaId;
use highwater_consensus::{Base, Batch, Entry, EntryKind, HardState};
use highwater_disk::{Disk, SimDisk};
use highwater_store::{Keep, Store};
use highwater_wal::{Frame, Location, Log, Options};
use std::ops::Range;
use std::sync::Arc;

struct Stateless;

impl StateMachine for Stateless {
    fn replay(&mut self, _: &Entry, _: Location, _: &mut Store) -> Result<(), PartitionError> {
        Ok(())
    }

    fn checkpoint(&mut self) -> Changes {
        Changes::default()
    }
}

fn entry(index: u64, term: u64) -> Entry {
    Entry { index, term, kind: EntryKind::Noop, record: Entry::record(EntryKind::Noop, term, &[]) }
}

struct Follower {
    disk: SimDisk,
    wal: Log,
    replay: Replay,
    /// Every frame and checkpoint record written.
    written: Vec<u8>,
}

impl Follower {
    fn open(disk: SimDisk) -> Self {
        let shared: Arc<dyn Disk> = Arc::new(disk.clone());
        let (wal, found) =
            Log::open(Arc::clone(&shared), "/wal".as_ref(), Options { segment_bytes: 64 << 10, ..Options::default() })
                .expect("opens");
        let opener = Opener {
            stores: Stores { disk: shared, root: "/store".into(), groups: 0 },
            options: Default::default(),
            log: wal.reader(),
            node: NodeId(1),
            hot_bytes_max: 0,
            offloading: None,
            is_closing: Arc::default(),
            load: |_, _, opening, _| {
                Ok((Box::new(Stateless), opening.load(&mut |_| Ok(Keep::Resident)).expect("loads")))
            },
        };
        let mut replay = opener.open(0, "/store/control".into(), None, false).expect("opens");
        found.replay(|owner| owner == OwnerId::CONTROL, |frame| replay.take(frame)).expect("replays");
        Self { disk, wal, replay, written: Vec::new() }
    }

    fn store(&mut self, term: u64, vote: u64, indexes: Range<u64>) {
        let (hard_state, mut frames) = (Some(HardState { term, vote, commit: 1 }), Vec::new());
        let submitted = self.replay.journal.frames(
            Batch { number: 1, hard_state, entries: indexes.map(|index| entry(index, term)).collect() },
            &mut frames,
        );
        self.replay.journal.persisted(&submitted, &self.wal.append(&frames).expect("enough space"));
        self.wal.sync().expect("synced");
        frames
            .iter()
            .for_each(|frame| self.written.extend([&[frame.kind, frame.position as u8], &frame.payload[..]].concat()));
    }

    fn checkpoint(&mut self, term: u64, applied: Range<u64>) {
        let (index, Replay { journal, store, .. }) = (applied.end - 1, &mut self.replay);
        applied.for_each(|index| journal.applied(&entry(index, term)));
        let base =
            Base { index, term, hard_state: HardState { term, vote: 0, commit: index }, ..Base::bootstrap(NodeId(1)) };
        let meta = Meta { position: journal.resume_position(), ..Meta::new(base, ReplicaId(1)) };
        let done = store.begin_checkpoint(index, meta.encode(), Vec::new()).run(&self.wal.reader()).expect("written");
        drop(store.finish_checkpoint(done));
        self.wal.release(OwnerId::CONTROL, meta.position).expect("released");
        self.written.extend(meta.encode());
    }

    /// Another owner fills and releases some segments. Returns whether any was reclaimed.
    fn churn(&mut self) -> bool {
        let frame = Frame { owner: OwnerId::PDS, kind: 0, position: 0, payload: vec![0; 32 << 10].into() };
        self.wal.append(&vec![frame; 4]).expect("enough space");
        self.wal.sync().expect("synced");
        self.wal.release(OwnerId::PDS, 1).expect("released").segments > 0
    }

    fn restart(self) -> Self {
        self.disk.power_loss();
        Self::open(self.disk)
    }
}

#[test]
fn the_vote_of_an_idle_follower_survives_reclaim() {
    let mut follower = Follower::open(SimDisk::new(1));
    follower.store(2, 0, 2..5);
    follower.checkpoint(2, 2..5);
    follower.store(3, 7, 0..0);
    assert!(!follower.churn());
    assert_eq!(follower.restart().replay.log.base().hard_state, HardState { term: 3, vote: 7, commit: 4 });
}

#[test]
fn a_replaced_tail_is_not_replayed_and_holds_no_segment() {
    for restarts in [true, false] {
        let mut follower = Follower::open(SimDisk::new(1));
        follower.store(2, 0, 2..8);
        follower.store(3, 0, 5..6);
        follower.checkpoint(3, 2..6);
        assert_eq!(follower.written, include_bytes!("../../golden/replaced-tail-1.bin"));
        assert!(if restarts { follower.restart().replay.log.last() == 5 } else { follower.churn() });
    }
}

#[test]
fn partly_copied_tail_replays_completely() {
    let mut follower = Follower::open(SimDisk::new(1));
    follower.store(2, 0, 2..8);
    follower.checkpoint(2, 2..4);
    follower.store(2, 0, 4..6);
    let mut follower = follower.restart();
    follower.store(2, 0, 8..9);
    follower.checkpoint(2, 4..5);
    assert_eq!(follower.restart().replay.log.last(), 8);
}
