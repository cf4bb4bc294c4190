//! Deliberate bugs that tests switch on, to prove that the simulator finds them.
//!
//! Production code checks `active` at the place of each bug. Without the feature `planted`, that is always false and
//! compiles to nothing. With it, a test *plants* (enables) one bug for its own thread.

/// A fault that can be planted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Bug {
    /// The WAL reports a batch as durable before the sync.
    AcknowledgeBeforeSync,
    /// The WAL creates a segment without syncing the directory.
    SkipDirectorySync,
    /// The stream machine accepts a write from an older producer epoch.
    ForgetEpochCheck,
    /// The replicator encodes a batch again for a retry.
    RecompressOnRetry,
    /// The replicator leaves one part of a large commit out.
    DropPart,
    /// A database that is behind its stream ignores the commits that it lacks.
    SkipCatchUp,
    /// A database replica accepts a commit of its own.
    ReplicaWrites,
    /// A position token names a commit that the stream has not acknowledged.
    PositionOfUnsent,
    /// A database claims its stream although it lacks another owner's commits.
    ClaimOverGap,
    /// A replaced owner becomes a standby although it has unsent commits.
    StepDownWithUnsent,
    /// `synced()` takes ownership of the stream although it has nothing to send.
    IdleClaim,
    /// Any copy of a database takes snapshots and applies retention, without an epoch.
    CopyTrims,
    /// Time during which the server was down counts toward expiry.
    DowntimeExpires,
    /// Retention uses only the application's clock.
    TrustLocalClock,
    /// Retention uses only the time that a commit carries.
    TrustCommitTime,
    /// An append to a bucket replaces the slot at its offset.
    BucketOverwritesSlot,
    /// An append to a bucket is confirmed without reading the root afterwards.
    BucketSkipsWriteCheck,
    /// A reader takes a missing slot for the end without reading the root afterwards.
    BucketSkipsReadCheck,
    /// A claim creates its slot although the root has a later epoch.
    BucketClaimsLate,
    /// A rejected PUT of a slot counts as another writer's, without reading the slot.
    BucketTrustsRejection,
    /// The root of a stream in a bucket is replaced without a condition.
    BucketOverwritesRoot,
    /// Slots are deleted before the root says that they are packed.
    BucketDeletesFirst,
    /// A chunk has the same name in every generation of the snapshot.
    BucketReusesChunkNames,
    /// A stream in a bucket ends at its first missing slot.
    BucketEndsAtGap,
    /// A stream is stored without its retention start offset.
    ForgetRetained,
    /// The control machine revokes a key without marking it as changed.
    ForgetRevocation,
    /// The stream machine publishes a snapshot whose bytes have another digest.
    SkipSnapshotDigest,
    /// Discarded parts still count as stored.
    MiscountParts,
    /// A stream keeps its incarnation ID after a restore from backup.
    KeepTokens,
    /// A PDS restore skips the sequence numbers that may have been used only after it has sent its own events.
    RaiseFloorLate,
    /// A PDS restore removes its marker before it has logged its events.
    RemoveMarkerEarly,
    /// A new commit reuses the previous revision.
    RepeatRevision,
    /// A firehose replay skips the events that are no longer in memory.
    CutReplay,
    /// The event at the switch from replay to live delivery is sent twice.
    RepeatAtCutover,
    /// Unlocking an account sends no `#sync` event.
    LiftWithoutSync,
    /// Cursors are checked against the newest event instead of the highest number that may have been used.
    ForgetCeiling,
    /// The PDS announces an account's status without recording that it did.
    ForgetAnnounced,
    /// A PDS restore does not skip the sequence numbers that may have been used since the backup.
    KeepFloor,
    /// A PDS restore announces statuses but signs no new commits.
    SkipFreshCommits,
    /// A no-op or a rejection is returned before the state that it depends on is durable.
    AnswerEarly,
    /// A PDS restore ignores the high-water marks stored outside its directory.
    ForgetWitness,
    /// A Raft leader commits an entry that only it has stored.
    MinorityCommit,
    /// A Raft replica sends its vote without storing it.
    UnsyncedVote,
    /// A Raft leader serves a linearizable read without asking a majority.
    StaleLeaderRead,
    /// A spool election ends after sealing (fencing) a single replica.
    TooFewSeals,
    /// A sealed (fenced) spool replica keeps confirming entries of an older epoch.
    SealIgnored,
    /// A spool election compares log lengths and ignores epochs.
    FurthestByLsn,
    /// A spool replica that lost its storage counts as an empty voter.
    EmptyCopyVotes,
    /// A restarted primary resumes its epoch.
    ResumeEpoch,
    /// A node creates a queue in the spool that its outdated directory names, and the spool does not check that.
    CreateByStaleRoute,
    /// A node reports a queue as missing without a current directory.
    TrustStaleRoute,
    /// A queue move decides its steps by an outdated directory.
    MoveByStaleListing,
    /// A stream group keeps the time of clocks that were ahead, after they are corrected.
    TimeNeverGoesBack,
    /// Status overlooks writes that wait for a missing copy.
    HideWaitingSpool,
    /// Status overlooks an object store that fails.
    HideObjectStoreFailure,
    /// The objects of a deleted replica stay in the object store.
    LeakObjects,
    /// Members accept a machine that was replaced or removed.
    AcceptDismissedNode,
    /// A node expires data by its own system clock.
    TrustOwnClock,
    /// A node with a stalled or full disk, or a broken link, keeps its work.
    IgnoreImpairment,
    /// A Raft replica applies a membership change without storing that it is committed.
    UnpersistedMembership,
    /// `cluster recover` lists the spools from the control entries that are known to be committed, and no others.
    RecoverOmitsSpools,
    /// Replicas do not compare their histories.
    UncheckedHistory,
    /// The outbox relay sends rows whose commit the stream has not acknowledged.
    RelayUnacknowledged,
    /// The outbox relay counts a send without a response as confirmed.
    RelayForgetsFailure,
    /// The outbox relay never retries a row that its queue has rejected.
    RelayGivesUp,
    /// The outbox relay lets rows be deleted that the off-site backup lacks.
    RelayIgnoresBackup,
    /// The outbox relay does not notice that row IDs were reused.
    RelayTrustsRowIds,
    /// The outbox relay of a standby asks the replicator to send.
    RelayClaims,
    /// A process forgets the unsent work of a database that it detaches.
    ForgetDetached,
    /// A detached database counts as done once its commits are sent, whatever its outbox holds.
    ForgetDetachedJobs,
    /// A queue stores a message at its source's watermark again.
    WatermarkOffByOne,
    /// An inbox worker acks a duplicate without waiting for replication.
    AckUnsyncedDuplicate,
    /// An off-site round writes its manifest before its last pack.
    OffsiteManifestFirst,
    /// An off-site round counts as done although its manifest was not written.
    OffsiteSkipsFailedRound,
    /// An off-site round takes files of equal name for equal, whichever replica they come from.
    OffsiteTrustsNames,
    /// An off-site round replaces uploaded bytes without checking the replica for corruption.
    OffsiteUploadsCorruption,
    /// An off-site round runs although nothing was written.
    OffsiteUploadsWhenIdle,
    /// Off-site objects are not encrypted although a key is set.
    OffsiteSkipsEncryption,
    /// An off-site restore does not check digests.
    OffsiteTrustsBytes,
    /// Off-site cleanup deletes restore points of other histories.
    OffsiteCleansOthers,
    /// Off-site cleanup deletes every restore point that the clock calls old.
    OffsiteTrustsClock,
    /// Off-site cleanup deletes packs as soon as no manifest names them.
    OffsiteDeletesPacksEarly,
    /// The PDS leader accepts a commit from a session of an earlier term.
    AcceptStaleSession,
    /// The PDS sends an event to subscribers before the group has committed it.
    PublishUncommitted,
    /// A protected directory does not notice that a plain file becomes a database.
    ProtectIgnoresWrites,
    /// A protected directory skips an application's folder that is named like capture's.
    ProtectTrustsFolderName,
    /// A protected directory claims the streams of another one below its URL.
    ProtectClaimsNested,
    /// `protect` stops its program, and keeps no reason for its exit status.
    ProtectForgetsWhyItStopped,
    /// A response passes after a cut that began before it was read.
    FilesReleaseEarly,
    /// A new folder is watched, but not listed.
    FilesSkipListing,
    /// Lost events cause no scan.
    FilesIgnoreOverflow,
    /// A write does not mark the other names of its inode.
    FilesIgnoreHardLinks,
    /// A path that cannot be read counts as deleted.
    FilesDeleteUnreadable,
    /// A cut ends after one pass.
    FilesCutOnce,
    /// A cut stores a file that has just been emptied.
    FilesStoreEmptied,
    /// A cut opens a file again to upload it, and stores whatever it then reads.
    FilesSkipPin,
    /// A cut's commits are sent before its files.
    FilesSendCommitsFirst,
    /// A deletion stands even if the commits that precede it are never replicated.
    FilesRemoveEarly,
    /// A deletion is recorded while an earlier file is pending.
    FilesRemoveBesidePending,
    /// The deletion of a database is not recorded.
    FilesKeepDatabases,
    /// A large file is not marked as pending.
    FilesHidePending,
    /// Each write to a log starts a cut.
    FilesCutForLogs,
    /// Emptying the whole directory counts as wanted.
    FilesRecordWipe,
    /// A reader keeps a cut whose commits are missing.
    FilesKeepProvisional,
    /// A response passes a cut whose commits are missing.
    FilesConfirmProvisional,
    /// A cut ignores the commits between its note and its last read.
    FilesIgnoreLaterCommits,
    /// A pending mark ends in a cut that a reader may undo.
    FilesEndMarkEarly,
    /// A collection drops the chunks of an unfinished upload.
    FilesCollectUploads,
    /// A collection drops the chunks of cuts that were appended while it ran.
    FilesCollectLateCuts,
    /// An upload relies on a chunk that a collection has dropped.
    FilesReuseCollected,
}

#[cfg(feature = "planted")]
mod switch {
    use super::Bug;
    use std::cell::Cell;

    thread_local! {
        static PLANTED: Cell<Option<Bug>> = const { Cell::new(None) };
    }

    /// Plants a fault for this thread, in place of an earlier one.
    pub fn plant(bug: Option<Bug>) {
        PLANTED.set(bug);
    }

    /// Whether this fault is planted here.
    #[must_use]
    pub fn active(bug: Bug) -> bool {
        PLANTED.get() == Some(bug)
    }

    /// Wraps the body of a new thread, so that it has this thread's fault.
    pub fn inherit(body: impl FnOnce() + Send) -> impl FnOnce() + Send {
        let bug = PLANTED.get();
        move || {
            plant(bug);
            body();
        }
    }
}

#[cfg(feature = "planted")]
pub use switch::{active, inherit, plant};

/// Whether this fault is planted here: never, in this build.
#[cfg(not(feature = "planted"))]
#[must_use]
#[inline(always)]
pub fn active(_bug: Bug) -> bool {
    false
}

/// Returns the body of a new thread unchanged, because this build has no fault to pass on.
#[cfg(not(feature = "planted"))]
pub fn inherit(body: impl FnOnce() + Send) -> impl FnOnce() + Send {
    body
}
