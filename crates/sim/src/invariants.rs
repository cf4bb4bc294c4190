//! Every invariant that the simulator checks.
//!
//! Terms used below:
//! - A *claim* is the write by which a process takes ownership of a stream.
//! - A *frame* is a firehose event. To *announce* an account is to send frames with its current state.
//! - The *window* is the range of frames that the firehose can still replay.
//! - A *marked restore* is a start from a backup that has a restore marker.
//! - The *lost run* is what the server did after that backup was taken.

use std::fmt;

/// A property that must hold in every run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Invariant {
    /// Bytes that were acknowledged or read stay unchanged at their offset while the stream exists.
    AcknowledgedIsThere,
    /// A retry gets the original write's receipt, and no write is applied twice.
    RepeatHasTheReceipt,
    /// A stream contains only writes that were sent to it and not rejected.
    NothingUnwritten,
    /// A stream is a sequence of complete writes, with distinct and contiguous offsets.
    OffsetsContiguous,
    /// Each of a producer's sequence numbers is applied once and in order. A claim fences older epochs.
    EpochsInOrder,
    /// A stream's retention start offset never decreases.
    RetainedNeverGoesBack,
    /// A published snapshot matches its digest and stays until it is replaced. An acknowledged part stays until it is
    /// committed, discarded or expired.
    SnapshotIsWhole,
    /// A stream with an expiry exists until that time, and not after.
    TimeIsKept,
    /// Messages and streams outlast an outage during which they would have expired.
    DowntimeDeletesNothing,
    /// Status names what clients experience, and nothing else.
    StatusIsHonest,
    /// The loss of a node costs what status predicted.
    LossIsPredicted,
    /// A machine that was replaced or removed takes no part in the cluster, and says so.
    DismissedStaysOut,
    /// A copy of a member exchanges no packet with the original cluster, and both sides name the conflict.
    CopyStaysApart,
    /// Nodes with the same list of peers form one cluster, which takes no request before it has its replicas.
    OneCluster,
    /// An empty node fences no disk that holds the only copy of a write.
    EmptyNodeDisplacesNothing,
    /// Old data is in the object store only, and every object there belongs to a replica.
    OffloadingWastesNoSpace,
    /// After a server restore, every stream has a new incarnation ID and reports how much it shares with the old one.
    RestoreIsTold,
    /// A revoked key stays revoked across crashes.
    RevokedStaysRevoked,
    /// A bucket's reported usage equals what it stores.
    UsageIsWhatIsStored,
    /// A deleted stream never reappears and a closed stream never grows. Deletion and closing happen only on request.
    DeletedStaysDeleted,
    /// After every restart the WAL and the stores agree: every group serves, and none reports corruption.
    RestartAgrees,
    /// A database's stream consists of claims and a prefix of its owners' logs, with each commit once and in order.
    StreamIsLogPrefix,
    /// A restore at any moment equals the database as it was at that commit, page by page.
    RestoreEqualsDatabase,
    /// Commits that `synced()` confirmed are in the stream, and the caller was the owner when it called.
    SyncedIsOwned,
    /// Commits that an engine synced or sent survive a power loss. Recovery always ends at a complete commit.
    ConfirmedSurvives,
    /// A database stops only if another process took over its stream.
    StopHasACause,
    /// A standby database file catches up with the stream if the stream has all of the file's commits.
    StandbyCatchesUp,
    /// A database replica shows a prefix of its stream, and never claims it.
    ReplicaShowsPrefix,
    /// A database that has reached a position token has the commit that the token's issuer saw.
    TokenIsVisible,
    /// A commit that `synced()` confirmed is on every later owner.
    OwnersHaveSynced,
    /// A database with unsent commits never becomes a standby in place.
    StepDownIsClean,
    /// A process that has nothing to send does not claim the stream.
    OnlyWritersClaim,
    /// No copy of a database without the current epoch changes its stream.
    OnlyOwnersChange,
    /// A wrong application clock expires no history.
    NoEarlyHistoryExpiry,
    /// Once the faults stop, everything converges: writes succeed, replicators drain, `synced()` resolves, and the PDS
    /// restarts after any disk fault.
    Heals,
    /// A node with a stalled disk, a full disk or a broken link fails over to other nodes within ten seconds.
    ImpairedNodeFailsOver,
    /// No election begins without a fault, or because of a slow but working disk.
    LeadershipIsStable,
    /// A frame that a consumer saw is unchanged, and at the same position, in every later replay of its window.
    FramesStay,
    /// Everything that was acknowledged to a PDS account survives restarts.
    AccountsStay,
    /// A DID leads to an active account, or the status names the command that makes it so.
    IdentityResolves,
    /// No response, including a rejection, depends on state that a power cut can undo.
    AnswersAreDurable,
    /// Firehose sequence numbers and account revisions are never reused, across restarts and marked restores.
    NumbersOnce,
    /// An account's status follows its acknowledged changes, and its announced status follows its newest `#account`
    /// frame.
    PositionIsTheRow,
    /// A start without a restore marker signs nothing, and sends only what relays have not received.
    StartTellsOnlyNews,
    /// After a marked restore, each account is announced once in the window, with higher sequence numbers and revisions
    /// than the lost run used. The marker is then removed.
    RestoreTellsOnce,
    /// After an account is announced as active again, its next frame gives its repository's head.
    LiftTellsHead,
    /// A cursor that a consumer received is never rejected as being in the future. A cursor from a lost run gets notice
    /// of the gap.
    CursorsAreKnown,
    /// A consumer that follows the specification never finds a protocol violation.
    FollowersFindNoFault,
    /// Once the faults stop, every follower converges on the server's account statuses, records and revisions.
    FollowersConverge,
    /// Every block of an account's newest commit is readable, and the blocks yield the acknowledged records.
    BlocksAreThere,
    /// A term or an epoch has one leader, in one process.
    OneLeader,
    /// A replica remembers the terms in which it voted, and votes once in each.
    VotesAreDurable,
    /// A linearizable read sees every write that was acknowledged before it began.
    ReadsAreCurrent,
    /// Replicas that have applied the same entries hold the same state.
    ReplicasAgree,
    /// A message has at most one live lease, on all nodes together.
    OneLease,
    /// A primary keeps a queue's limits on messages in flight and on the delivery rate.
    DeliveryLimitsHold,
    /// No step of a shard takes longer because of a backlog.
    StepsAreShort,
    /// No operation on an existing queue reports it as missing.
    QueueIsFound,
    /// A name has one queue, which the control group lists.
    OneQueuePerName,
    /// Any majority of intact replicas elects a leader.
    MajorityServes,
    /// Acknowledged writes that a group lost are kept in `divergent/`.
    LostWritesAreKept,
    /// Without a fault, a small write takes less than a second, whatever other partitions write.
    SmallWritesPass,
    /// A message is never delivered after its ack was acknowledged.
    AckIsFinal,
    /// Messages are first delivered in the order of their sends, and those of an ordered group one at a time.
    DeliveryInOrder,
    /// Every outbox message in a queue comes from a commit that the stream holds.
    JobsAreReplicated,
    /// A queue stores each outbox row at most once, and those of one source in order.
    JobsOnceInOrder,
    /// An outbox row is pruned only after its queue has stored it.
    PrunedIsStored,
    /// Once the faults stop, every outbox row of the stream is in its queue.
    JobsArrive,
    /// Once the faults stop, each committed job has taken effect, or a later run covers it, or it is visibly dead,
    /// expired or deleted.
    JobsAreAccountedFor,
    /// No group with a deliverable message starves, and slow jobs earn no extra workers.
    GroupsShareWorkers,
    /// Once the faults stop, a running process sends every commit and job, also of databases that it has detached.
    NothingStaysPending,
    /// A process keeps a limited number of databases attached without a connection.
    AttachedAreLimited,
    /// An inbox worker acks a message only after the commit that marks it as done is in the stream.
    AckFollowsMarker,
    /// What `synced()` confirmed, reads included, fits one serial history. A writer's confirmed read is current.
    SyncedIsSerial,
    /// A change of writer between healthy machines stops neither, and fails no `synced()` call.
    SwitchIsClean,
    /// Every off-site restore point restores, with all writes acknowledged before its round.
    BackupRestores,
    /// No server's newest complete restore point is deleted, nor what a running restore reads.
    BackupIsKept,
    /// With a key, no off-site object shows data.
    BackupIsEncrypted,
    /// An idle server calls its bucket only for the daily cleanup.
    IdleBackupIsSilent,
    /// Firehose sequence numbers are consecutive, except across a restore.
    SequenceHasNoGap,
    /// An acknowledged blob keeps its bytes until its last record is deleted.
    BlobsAreReadable,
    /// Each state machine passes its own `check_invariants` after every step.
    StateIsConsistent,
}

impl Invariant {
    pub(crate) fn violation(self, seen: String) -> Violation {
        Violation { invariant: self, seen }
    }

    /// The invariant as a sentence.
    #[must_use]
    pub fn sentence(self) -> &'static str {
        match self {
            Self::MajorityServes => "any majority of intact replicas elects a leader",
            Self::SmallWritesPass => "a small write does not wait for a large one of another partition",
            Self::LostWritesAreKept => "acknowledged writes that a group lost are kept for the operator",
            Self::JobsAreReplicated => "every outbox message comes from a commit that the stream holds",
            Self::JobsOnceInOrder => "a queue stores each outbox row once, and in order",
            Self::PrunedIsStored => "an outbox row is pruned only after its queue has stored it",
            Self::JobsArrive => "every outbox row of the stream reaches its queue",
            Self::JobsAreAccountedFor => "no committed job disappears silently",
            Self::GroupsShareWorkers => "every group gets a share of the workers",
            Self::NothingStaysPending => "when the faults stop, nothing stays pending",
            Self::AttachedAreLimited => "a limited number of closed databases are attached",
            Self::SyncedIsSerial => "what synced() confirmed fits one serial history",
            Self::SwitchIsClean => "a switch between healthy machines fences neither",
            Self::AckFollowsMarker => "a worker acks a message only after the stream holds its marker",
            Self::BackupRestores => "every restore point has the writes acknowledged before its round",
            Self::BackupIsKept => "cleanup deletes no backup that is still needed",
            Self::BackupIsEncrypted => "a configured key encrypts every object",
            Self::IdleBackupIsSilent => "an idle server calls its bucket only for the daily cleanup",
            Self::SequenceHasNoGap => "only a restore skips firehose sequence numbers",
            Self::BlobsAreReadable => "an acknowledged blob can be downloaded with its bytes",
            Self::StateIsConsistent => "each state machine keeps its own invariants",
            Self::DeliveryLimitsHold => "a primary keeps a queue's delivery limits",
            Self::StepsAreShort => "no step of a shard grows with a backlog",
            Self::OneLease => "a message has at most one live lease",
            Self::QueueIsFound => "an existing queue is never reported as missing",
            Self::OneQueuePerName => "a name has one queue, which the control group lists",
            Self::AckIsFinal => "an acked message is not delivered again",
            Self::DeliveryInOrder => "messages are delivered in order",
            Self::OneLeader => "a term or an epoch has one leader",
            Self::VotesAreDurable => "a replica votes once in a term, across restarts",
            Self::ReadsAreCurrent => "a linearizable read sees every earlier acknowledged write",
            Self::ReplicasAgree => "replicas hold the same state",
            Self::AcknowledgedIsThere => "acknowledged or read bytes stay unchanged at their offset",
            Self::RepeatHasTheReceipt => "a retry gets the original write's receipt",
            Self::NothingUnwritten => "a stream contains only writes that were sent and not rejected",
            Self::OffsetsContiguous => "a stream is a contiguous sequence of complete writes",
            Self::EpochsInOrder => "each sequence number applies once and in order, and a claim fences older epochs",
            Self::RetainedNeverGoesBack => "a stream's retention start offset never decreases",
            Self::SnapshotIsWhole => "published snapshots and acknowledged parts stay intact",
            Self::DowntimeDeletesNothing => "time during which the cluster is down expires nothing",
            Self::StatusIsHonest => "status names what clients experience, and nothing else",
            Self::OneCluster => "a list of peers gives one cluster, which serves only with its replicas",
            Self::EmptyNodeDisplacesNothing => "an empty node displaces no data",
            Self::DismissedStaysOut => "a replaced or removed machine stays out, and says so",
            Self::CopyStaysApart => "a copy of a member never mixes with the original cluster",
            Self::OffloadingWastesNoSpace => "old data is offloaded, and every object belongs to a replica",
            Self::LossIsPredicted => "the loss of a node costs what status predicted",
            Self::TimeIsKept => "a stream with an expiry exists until that time, and not after",
            Self::RestoreIsTold => "after a server restore, every stream has a new incarnation ID",
            Self::RevokedStaysRevoked => "a revoked key stays revoked across crashes",
            Self::UsageIsWhatIsStored => "a bucket's reported usage equals what it stores",
            Self::DeletedStaysDeleted => "deleted streams stay deleted, and closed streams stay closed",
            Self::RestartAgrees => "after every restart the log and the stores agree",
            Self::StreamIsLogPrefix => "a database's stream is claims and a prefix of its owners' logs",
            Self::RestoreEqualsDatabase => "a restore equals the database at that commit, page by page",
            Self::SyncedIsOwned => "commits that synced() confirmed are in the stream, and its caller was the owner",
            Self::ConfirmedSurvives => "synced or sent commits survive a power loss",
            Self::StopHasACause => "a database stops only if another process took over its stream",
            Self::StandbyCatchesUp => "a file whose commits are all in the stream catches up with it",
            Self::ReplicaShowsPrefix => "a replica shows a prefix of its stream, and never claims it",
            Self::TokenIsVisible => "after a wait, reads include the token's commit",
            Self::OwnersHaveSynced => "a commit that synced() confirmed is on every later owner",
            Self::StepDownIsClean => "a file with unsent commits never becomes a standby in place",
            Self::OnlyOwnersChange => "only a database's current owner changes its stream",
            Self::OnlyWritersClaim => "a process that has nothing to send does not claim the stream",
            Self::NoEarlyHistoryExpiry => "a wrong application clock expires no history",
            Self::Heals => "once the faults are over everything converges",
            Self::ImpairedNodeFailsOver => "an impaired node fails over to other nodes within ten seconds",
            Self::LeadershipIsStable => "no election begins without a fault, or because of a slow but working disk",
            Self::FramesStay => "a published frame is unchanged in every later replay of its window",
            Self::IdentityResolves => "a DID leads to an active account, or the status names the remedy",
            Self::AccountsStay => "acknowledged account changes survive restarts",
            Self::AnswersAreDurable => "no response depends on state that a power cut can undo",
            Self::NumbersOnce => "sequence numbers and revisions are never reused",
            Self::PositionIsTheRow => "an account's stored and announced status follow its acknowledged changes",
            Self::StartTellsOnlyNews => "a start without a restore marker signs nothing and repeats no announcement",
            Self::RestoreTellsOnce => {
                "a marked restore announces each account once, with higher numbers than the lost run"
            }
            Self::LiftTellsHead => "a reactivated account's next frame gives its repository's head",
            Self::CursorsAreKnown => "a cursor that a consumer received is never rejected as being in the future",
            Self::FollowersFindNoFault => "a conforming consumer finds no protocol violation",
            Self::FollowersConverge => "every follower ends with the server's account statuses, records and revisions",
            Self::BlocksAreThere => "every block that an account's newest commit needs can be read",
        }
    }
}

/// An invariant violation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// The invariant.
    pub invariant: Invariant,
    /// A description of what the check observed.
    pub seen: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} ({}): {}", self.invariant, self.invariant.sentence(), self.seen)
    }
}

/// The result of a simulation step or check, which fails with the first violated invariant.
pub type Checked<T = ()> = Result<T, Violation>;

/// Reports a violation.
/// # Errors
/// Always: the violation.
pub fn violated<T>(invariant: Invariant, seen: impl Into<String>) -> Checked<T> {
    Err(Violation { invariant, seen: seen.into() })
}

/// Asserts that an invariant holds, returning an error instead of panicking. `seen` describes the violation.
/// # Errors
/// The violation, if `holds` is false.
pub fn hold(invariant: Invariant, holds: bool, seen: impl FnOnce() -> String) -> Checked {
    if holds { Ok(()) } else { violated(invariant, seen()) }
}
