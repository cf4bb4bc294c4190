//! One replica of one partition: its log, its store, and the proposals that wait for them.
//!
//! A partition is one replicated log: a stream group, the control group, a spool of queues, or the PDS. A *pin* keeps a
//! checkpoint's files on disk while a backup or another node copies them.

use super::answer::Answer;
use super::checkpoint::CheckpointState;
use super::input::Output;
use super::journal::Journal;
use super::meta::Meta;
use super::proposal::Proposal;
use super::replay::Changes;
use super::request::Failure;
use super::waiting::{Proposals, Waiting};
use crate::api::{GroupState, GroupStatus, Retirement, StorageBytes, Unavailable};
use crate::replication::Replication;
use highwater_base::{GroupId, OwnerId};
use highwater_cluster::report::ReplicaReportV3;
use highwater_cluster::{ReplicaId, ReplicaReport};
use highwater_consensus::Entry;
use highwater_store::{CheckpointDone, CheckpointError, Store};
use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;

/// A replica that is closed as soon as its whole log is in a checkpoint.
pub(crate) struct Leaving {
    /// The reason that the status reports once it is closed.
    pub reason: Retirement,
    /// The name under which the checkpoint is kept in `divergent/`.
    pub keep_as: Option<String>,
    /// Whether its replication has stopped.
    pub frozen: bool,
}

pub(crate) struct Partition<T> {
    pub id: GroupId,
    pub owner: OwnerId,
    pub replica: ReplicaId,
    pub directory: PathBuf,
    pub replication: Box<dyn Replication>,
    pub journal: Journal,
    pub position_at_open: u64,
    pub store: Store,
    pub state: GroupState,
    /// The term in which this replica takes requests.
    pub serving: Option<u64>,
    /// Since when its data files are known to be corrupt.
    pub corrupt_since: Option<u64>,
    /// The replicas whose history differs from this one's.
    pub conflicts: Vec<ReplicaId>,
    /// Set when the replica is leaving its group. It then takes no messages.
    pub leaving: Option<Leaving>,
    /// What was proposed here and is not yet applied.
    pub proposals: Proposals<T>,
    /// Committed entries that wait for the service.
    pub committed: VecDeque<Entry>,
    pub read_context: u64,
    pub checkpoint: CheckpointState,
    /// Backups that wait for a confirmation of leadership, by its context.
    pub pins_confirming: BTreeMap<u64, T>,
    /// Callers that wait for nothing but such a confirmation.
    pub leader_checks: BTreeMap<u64, T>,
    /// Entries applied since the start that only marked the passing of time.
    pub heartbeats: u64,
    /// Callers that wait for the next checkpoint, to copy it.
    pub pins: Vec<T>,
    /// Callers that wait for the running one.
    pub pins_running: Vec<T>,
    /// Bytes copied out of mostly dead files since the start.
    pub compacted_bytes: u64,
}

impl<T> Partition<T> {
    /// Why this replica takes no request now, if it does not.
    pub fn rejection(&self) -> Option<Unavailable> {
        match self.state {
            GroupState::Serving => self.serving.is_none().then(|| self.no_leader()),
            GroupState::NoLeader => Some(self.no_leader()),
            GroupState::Starting => Some(Unavailable::GroupRestarting),
            GroupState::HistoryPending => Some(Unavailable::HistoryPending),
            GroupState::Damaged(_) | GroupState::Stopped(_) => Some(Unavailable::ApplyStopped),
        }
    }

    /// Whether it still runs. What a stopped partition has partly applied must never become its checkpoint.
    pub fn is_running(&self) -> bool {
        matches!(self.state, GroupState::Starting | GroupState::HistoryPending | GroupState::Serving)
    }

    /// Whether this replica holds writes that its group lost, and that no checkpoint has saved for the operator yet.
    pub fn has_unsaved_tail(&self) -> bool {
        self.replication.holds_lost_writes() && self.store.status().applied < self.replication.status().last
    }

    pub fn no_leader(&self) -> Unavailable {
        Unavailable::NoLeader { group: self.id.0 }
    }

    /// Proposes a record and adds its size to `uncommitted`. `caller` is taken only if it was proposed.
    pub fn propose(
        &mut self,
        record: Vec<u8>,
        caller: &mut Option<(T, Failure)>,
        uncommitted: &mut u64,
    ) -> Option<u64> {
        let bytes = record.len() as u64;
        let index = self.replication.propose(record)?;
        self.proposals.insert(index, Waiting { caller: caller.take(), bytes });
        *uncommitted += bytes;
        Some(index)
    }

    /// Proposes a caller's write, or responds that this replica does not lead.
    pub fn propose_write(
        &mut self,
        caller: (T, Failure),
        proposal: Proposal,
        uncommitted: &mut u64,
        out: &mut Vec<Output<T>>,
    ) {
        let mut caller = Some(caller);
        self.propose(proposal.record, &mut caller, uncommitted);
        if let Some((token, failure)) = caller {
            out.push(Output::Answer(token, failure(self.no_leader())));
        }
    }

    /// Requests a confirmation of leadership (ReadIndex), and returns the context number that identifies it.
    pub fn confirm(&mut self) -> Option<u64> {
        self.read_context += 1;
        self.replication.read_index(self.read_context).then_some(self.read_context)
    }

    /// Responds to every proposal and pin, and takes their bytes off `uncommitted`.
    pub fn abandon(&mut self, why: &Unavailable, uncommitted: &mut u64, out: &mut Vec<Output<T>>) {
        self.committed.clear();
        for mut waiting in self.proposals.drain() {
            *uncommitted = uncommitted.saturating_sub(waiting.bytes);
            if let Some(response) = waiting.give_up(false) {
                out.push(response);
            }
        }
        for token in std::mem::take(&mut self.leader_checks).into_values() {
            out.push(Output::Answer(token, Answer::Topology(Err(why.clone()))));
        }
        let confirming = std::mem::take(&mut self.pins_confirming).into_values();
        let pins = self.pins_running.drain(..).chain(self.pins.drain(..)).chain(confirming);
        for token in pins {
            out.push(Output::Answer(token, Answer::Pin(Err(why.clone()))));
        }
    }

    /// Begins a checkpoint of everything applied, which moves `compaction_bytes_max` bytes out of mostly dead files.
    pub fn begin_checkpoint(
        &mut self,
        (machine, changed): Changes,
        compaction_bytes_max: u64,
        with_history: bool,
    ) -> Output<T> {
        assert!(self.is_running(), "a stopped partition may have applied part of an entry");
        self.pins_running.append(&mut self.pins);
        let position = self.journal.resume_position();
        let history = with_history.then(|| self.journal.history.clone());
        let meta = Meta { base: self.replication.base(), machine, replica: self.replica, position, history };
        assert_eq!(meta.base.index, self.journal.last_applied(), "a checkpoint must name the entry that it ends with");
        self.checkpoint.begin(position, self.journal.unapplied().front().map(|stored| stored.location.segment));
        Output::Checkpoint(
            self.id,
            self.store.begin_compaction(meta.base.index, meta.encode(), changed, compaction_bytes_max),
        )
    }

    /// Takes a checkpoint's result; on success, the WAL may release what it covers.
    pub fn end_checkpoint(
        &mut self,
        result: Result<CheckpointDone, CheckpointError>,
        monotonic: u64,
        out: &mut Vec<Output<T>>,
    ) {
        let done = match result {
            Ok(done) => done,
            Err(error) => return self.checkpoint_failed(error, monotonic, out),
        };
        let Some((position, log_bytes)) = self.checkpoint.succeeded() else { return };
        tracing::debug!(event = "checkpoint_ended", group = %self.owner, applied = done.applied(), log_bytes, "checkpoint finished");
        assert!(position <= self.journal.durable, "the WAL must keep frames that no checkpoint holds");
        self.compacted_bytes += done.copied_bytes();
        let reclaim = self.store.finish_checkpoint(done);
        for token in self.pins_running.drain(..) {
            let pin = self.store.pin().ok_or_else(|| Unavailable::Internal("a checkpoint is running".to_owned()));
            out.push(Output::Answer(token, Answer::Pin(pin)));
        }
        if std::mem::replace(&mut self.journal.checkpointed, position) == position
            && !self.journal.unapplied().is_empty()
        {
            // Entries wait for a quorum, and another checkpoint would not release them either.
            self.checkpoint.pause_until(monotonic + 300);
        }
        out.extend([Output::Reclaim(reclaim), Output::Release(self.owner, self.journal.first_needed())]);
    }

    fn checkpoint_failed(&mut self, error: CheckpointError, monotonic: u64, out: &mut Vec<Output<T>>) {
        let why = match () {
            () if error.is_full() => Unavailable::WalDiskPressure,
            () if error.is_corruption() => Unavailable::StoredBytesDamaged(error.fault.to_string()),
            () => Unavailable::Internal(format!("group {}: {error}", self.id.0)),
        };
        for token in self.pins_running.drain(..) {
            out.push(Output::Answer(token, Answer::Pin(Err(why.clone()))));
        }
        if self.checkpoint.failed(&error, monotonic) {
            tracing::warn!(event = "checkpoint_failed", group = %self.owner, error = %error, "a checkpoint failed and will be retried");
        }
        self.store.fail_checkpoint(error);
    }

    pub fn report(&self) -> ReplicaReport {
        ReplicaReport {
            serves: self.rejection().is_none(),
            position: self.journal.durable,
            position_at_open: self.position_at_open,
            corrupt: self.corrupt_since.is_some(),
            v3: ReplicaReportV3 { history: self.journal.history.summary(), conflicts: self.conflicts.clone() },
            ..self.replication.report()
        }
    }

    pub fn status(&self) -> GroupStatus {
        let status = self.replication.status();
        let store = self.store.status();
        let mut voters: Vec<u64> = self.replication.report().voters.iter().map(|id| id.node()).collect();
        voters.sort_unstable();
        GroupStatus {
            leader: status.leader.map(|id| ReplicaId(id.0).node()),
            term: status.term,
            commit: status.commit,
            applied: status.applied,
            voters,
            store_bytes: store.stored_bytes,
            unmoved_bytes: store.unmoved_bytes,
            storage: StorageBytes {
                files: store.file_bytes,
                live: store.stored_bytes,
                dead: store.dead_bytes,
                cold: self.store.cold_bytes(),
                index: store.index_bytes,
                log: self.checkpoint.logged_bytes,
                compacted: self.compacted_bytes,
            },
            ..GroupStatus::down(self.id.0, self.state.clone())
        }
    }
}
