//! The `Service` trait, through which HTTP handlers call the node (the storage and replication layer).
//!
//! In a nested result, the outer error means that the node could not serve the request, and the inner one that the
//! stream rejected it. "Nothing was proposed" means that the write never entered the Raft log, so it had no effect.
//!
//! A stream's path decides its Raft *group*. Its *incarnation* ID changes when it is recreated or restored. A client
//! can upload (*stage*) a stream's snapshot in *parts*, and then publish it.

use bytes::Bytes;
use highwater_base::{Digest, Incarnation, Millis, Offset};
use highwater_control::View;
use highwater_node::backup::{BackupError, BackupPlan};
use highwater_node::read_budget::ClientId;
use highwater_node::{
    Admission, ControlAnswer, Durability, Handle, Identity, PartsCommit, ReadAnswer, ReadRequest, Status, Unavailable,
    WriteAnswer,
};
use highwater_stream::{Head, Operation, Outcome, ProducerKey, SnapshotHead, SnapshotScope, StreamRejection};
use std::future::Future;
use std::ops::Range;
use std::sync::Arc;
use tokio::sync::watch;

/// The node as the handlers see it: [`Handle`]. Tests wrap one to inject failures.
pub trait Service: Clone + Send + Sync + 'static {
    /// A body's memory reservation, held until the response.
    type Admission: Send;

    /// Whether the bytes of a read hold their own memory reservation until dropped.
    const READS_HOLD_ROOM: bool = false;

    /// The server's identity.
    fn identity(&self) -> &Identity;

    /// Whether the node is ready.
    fn ready(&self) -> bool;

    /// The node's status, for the status page and the metrics. May block briefly.
    fn status(&self) -> Status;

    /// The wall clock.
    fn wall(&self) -> Millis;

    /// Returns 64 cryptographically secure random bits.
    fn draw(&self) -> u64;

    /// The control plane's state, or `None` until it is known to be current.
    fn control_view(&self) -> watch::Receiver<Option<Arc<View>>>;

    /// Changes keys, accounts and plans.
    /// # Errors
    /// The variant of [`Unavailable`] says whether the change may have applied.
    fn control(
        &self,
        operation: highwater_control::Operation,
    ) -> impl Future<Output = Result<ControlAnswer, Unavailable>> + Send;

    /// The recent total size of the streams in these buckets. A bucket is the first segment of a stream path.
    fn stored_bytes(&self, buckets: &[String]) -> u64;

    /// The recent total size of an account's queues.
    fn queue_bytes(&self, _account: &str) -> u64 {
        0
    }

    /// A new incarnation ID for a stream about to be created.
    fn issue_incarnation(&self) -> Incarnation;

    /// Checks that the group of `path` accepts writes. Called before the body is read.
    /// # Errors
    /// `NoLeader`, `GroupRestarting`, `HistoryPending`, `ApplyStopped`. Nothing was proposed.
    fn route(&self, path: &str) -> Result<(), Unavailable>;

    /// Reserves memory for `bytes` of a body. Called after [`Self::early`] and before the body is read.
    /// # Errors
    /// A backpressure error. Nothing was proposed.
    fn admit(&self, bytes: u64) -> Result<Self::Admission, Unavailable>;

    /// Decides a write from its headers alone, if its producer key (producer ID, epoch and sequence number) shows a
    /// retry or a conflict. Only for writes that name the stream's incarnation.
    /// # Errors
    /// The group is unavailable. Nothing was proposed.
    fn early(
        &self,
        path: &str,
        incarnation: Incarnation,
        key: &ProducerKey,
    ) -> impl Future<Output = Result<Option<WriteAnswer>, Unavailable>> + Send;

    /// Performs a write.
    /// # Errors
    /// The variant of [`Unavailable`] says whether the write may have applied.
    fn write(
        &self,
        path: String,
        operation: Operation,
        admission: Self::Admission,
    ) -> impl Future<Output = Result<WriteAnswer, Unavailable>> + Send;

    /// Returns a stream's current state, for HEAD.
    /// # Errors
    /// The group is unavailable.
    fn head(&self, path: &str) -> impl Future<Output = Result<Result<Head, StreamRejection>, Unavailable>> + Send;

    /// Checks a snapshot's offset and digest before its bytes are read. Returns `None` if the bytes are needed.
    /// # Errors
    /// The group is unavailable. Nothing was proposed.
    fn check_publish(
        &self,
        path: &str,
        incarnation: Option<Incarnation>,
        named: SnapshotHead,
    ) -> impl Future<Output = Result<Result<Option<Outcome>, StreamRejection>, Unavailable>> + Send;

    /// Publishes a snapshot from staged parts.
    /// # Errors
    /// The variant of [`Unavailable`] says whether it may have applied.
    fn commit_parts(
        &self,
        commit: PartsCommit,
    ) -> impl Future<Output = Result<Result<WriteAnswer, StreamRejection>, Unavailable>> + Send;

    /// Removes a stream's staged parts.
    /// # Errors
    /// The variant of [`Unavailable`] says whether it may have applied.
    fn discard_parts(
        &self,
        path: String,
        incarnation: Option<Incarnation>,
    ) -> impl Future<Output = Result<WriteAnswer, Unavailable>> + Send;

    /// Returns the latest snapshot, if it is at `offset`.
    /// # Errors
    /// The group is unavailable.
    fn snapshot(
        &self,
        path: &str,
        incarnation: Option<Incarnation>,
        offset: Offset,
    ) -> impl Future<Output = Result<Result<SnapshotScope, StreamRejection>, Unavailable>> + Send;

    /// Reads a non-empty prefix of `range` from a snapshot part, or `None` if the part is gone.
    /// # Errors
    /// The group is unavailable or its disk failed.
    fn read_part(
        &self,
        path: &str,
        object: u64,
        range: Range<u64>,
    ) -> impl Future<Output = Result<Option<Bytes>, Unavailable>> + Send;

    /// Reads bytes, waiting at the tail if the request says so.
    /// # Errors
    /// The group is unavailable, or too many readers are waiting.
    fn read(
        &self,
        request: ReadRequest,
    ) -> impl Future<Output = Result<Result<ReadAnswer, StreamRejection>, Unavailable>> + Send;

    /// Starts a possibly large read. The result describes the whole range, but its `body` may hold only about the first
    /// `bytes`. Further calls read the rest. The bytes count against the client's memory share.
    /// # Errors
    /// As [`Self::read`].
    fn read_begun(
        &self,
        request: ReadRequest,
        _bytes: u64,
        _client: ClientId,
    ) -> impl Future<Output = Result<Result<ReadAnswer, StreamRejection>, Unavailable>> + Send {
        self.read(request)
    }

    /// Starts a backup.
    /// # Errors
    /// A group has no valid checkpoint, or too many backups are running.
    fn begin_backup(&self, _except_damaged: bool) -> impl Future<Output = Result<BackupPlan, BackupError>> + Send {
        async { Err(BackupError::Unknown) }
    }

    /// Reads a range of a backup's file. This blocks.
    /// # Errors
    /// The backup or file does not exist, or the read failed.
    fn read_backup(&self, _id: &str, _path: &str, _offset: u64, _length: u64) -> Result<Bytes, BackupError> {
        Err(BackupError::Unknown)
    }

    /// Returns the digest of a backup's file. This blocks.
    /// # Errors
    /// As [`Self::read_backup`].
    fn digest_backup(&self, _id: &str, _path: &str) -> Result<Digest, BackupError> {
        Err(BackupError::Unknown)
    }

    /// Ends a backup, and returns whether it existed. This blocks.
    fn end_backup(&self, _id: &str) -> bool {
        false
    }
}

impl Service for Handle {
    type Admission = Admission;

    const READS_HOLD_ROOM: bool = true;

    fn identity(&self) -> &Identity {
        Self::identity(self)
    }

    fn ready(&self) -> bool {
        Self::ready(self)
    }

    fn status(&self) -> Status {
        Self::status(self)
    }

    fn wall(&self) -> Millis {
        Self::wall(self)
    }

    fn draw(&self) -> u64 {
        Self::draw(self)
    }

    fn control_view(&self) -> watch::Receiver<Option<Arc<View>>> {
        Self::control_view(self)
    }

    async fn control(&self, operation: highwater_control::Operation) -> Result<ControlAnswer, Unavailable> {
        Self::control(self, operation).await
    }

    fn stored_bytes(&self, buckets: &[String]) -> u64 {
        Self::stored_bytes(self, buckets)
    }

    fn queue_bytes(&self, account: &str) -> u64 {
        Self::queue_bytes(self, account)
    }

    fn issue_incarnation(&self) -> Incarnation {
        Self::issue_incarnation(self)
    }

    fn route(&self, path: &str) -> Result<(), Unavailable> {
        Self::route(self, path)
    }

    fn admit(&self, bytes: u64) -> Result<Admission, Unavailable> {
        Self::admit(self, bytes)
    }

    async fn early(
        &self,
        path: &str,
        incarnation: Incarnation,
        key: &ProducerKey,
    ) -> Result<Option<WriteAnswer>, Unavailable> {
        Self::early(self, path, incarnation, key).await
    }

    // Not `async`, which would keep a second copy of the arguments in every append's future.
    fn write(
        &self,
        path: String,
        operation: Operation,
        admission: Admission,
    ) -> impl Future<Output = Result<WriteAnswer, Unavailable>> {
        self.write_admitted(path, operation, admission)
    }

    async fn head(&self, path: &str) -> Result<Result<Head, StreamRejection>, Unavailable> {
        Self::head(self, path).await
    }

    async fn check_publish(
        &self,
        path: &str,
        incarnation: Option<Incarnation>,
        named: SnapshotHead,
    ) -> Result<Result<Option<Outcome>, StreamRejection>, Unavailable> {
        Self::check_publish(self, path, incarnation, named).await
    }

    async fn commit_parts(&self, commit: PartsCommit) -> Result<Result<WriteAnswer, StreamRejection>, Unavailable> {
        Self::commit_parts(self, commit).await
    }

    async fn discard_parts(&self, path: String, incarnation: Option<Incarnation>) -> Result<WriteAnswer, Unavailable> {
        Self::discard_parts(self, path, incarnation).await
    }

    async fn snapshot(
        &self,
        path: &str,
        incarnation: Option<Incarnation>,
        offset: Offset,
    ) -> Result<Result<SnapshotScope, StreamRejection>, Unavailable> {
        Self::snapshot(self, path, incarnation, offset).await
    }

    async fn read_part(&self, path: &str, object: u64, range: Range<u64>) -> Result<Option<Bytes>, Unavailable> {
        Self::read_part(self, path, object, range).await
    }

    async fn read(&self, request: ReadRequest) -> Result<Result<ReadAnswer, StreamRejection>, Unavailable> {
        Self::read(self, request).await
    }

    async fn read_begun(
        &self,
        request: ReadRequest,
        bytes: u64,
        client: ClientId,
    ) -> Result<Result<ReadAnswer, StreamRejection>, Unavailable> {
        Self::read_begun(self, request, bytes, client).await
    }

    async fn begin_backup(&self, except_damaged: bool) -> Result<BackupPlan, BackupError> {
        Self::begin_backup(self, except_damaged).await
    }

    fn read_backup(&self, id: &str, path: &str, offset: u64, length: u64) -> Result<Bytes, BackupError> {
        Self::read_backup(self, id, path, offset, length)
    }

    fn digest_backup(&self, id: &str, path: &str) -> Result<Digest, BackupError> {
        Self::digest_backup(self, id, path)
    }

    fn end_backup(&self, id: &str) -> bool {
        Self::end_backup(self, id)
    }
}

/// The durability reported for an already published snapshot. It was applied, so a single-node group has it on disk.
pub(crate) const APPLIED_EARLIER: Durability = Durability { synced: 1, of: 1 };
