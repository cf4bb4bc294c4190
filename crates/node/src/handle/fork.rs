//! Creates stream forks, and cleans up after them.
//!
//! A fork and its source may be in different Raft groups, so this module sends each step of the
//! [`highwater_stream::fork`] protocol to the right one. It records a pending fork, places a *hold* on the source so
//! that the inherited bytes are kept, and then commits the fork.

use super::snapshots::SnapshotHasher;
use super::{Admission, Handle};
use crate::api::json;
use crate::api::{ReadRequest, Unavailable, WriteAnswer};
use bytes::Bytes;
use highwater_base::{Digest, Incarnation, Offset};
use highwater_stream::chunk::MANIFEST_CONTENT_TYPE;
use highwater_stream::fork::{Cleanup, ForkId, Grant, Progress, Request, Step};
use highwater_stream::{ForkError, Operation, Outcome, ReadFrom, StreamRejection};
use std::time::Duration;
use tokio::task::JoinSet;

/// How long cleanup may delay a response. [`Handle::sweep_forks`] finishes the rest in the background.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(2);

/// Background cleanups in flight: enough to share WAL syncs.
const CLEANUPS_MAX: usize = 256;

/// Bytes read at a time while JSON messages are counted.
const SCAN_BYTES: u64 = 256 << 10;

/// The snapshot of a new fork, which refers to chunks of its source.
#[derive(Debug, Clone)]
pub struct InheritedSnapshot {
    /// The incarnation of the source in which the fork offset was computed.
    pub incarnation: Incarnation,
    /// The digest of the source's snapshot whose chunks it needs.
    pub derived_from: Option<Digest>,
    /// Its offset.
    pub offset: Offset,
    /// Its bytes.
    pub manifest: Bytes,
}

impl Handle {
    /// Creates a fork at `path`, or finds one with the same settings. `body` follows the inherited bytes.
    /// # Errors
    /// [`Unavailable`]. The request can always be repeated.
    pub async fn fork(
        &self,
        path: String,
        request: Request,
        body: Bytes,
        admission: Admission,
    ) -> Result<WriteAnswer, Unavailable> {
        self.fork_with(path, request, None, body, admission).await
    }

    /// Like [`Self::fork`]. With a snapshot, `request.anchor` (the fork offset) must be set, and
    /// [`Self::supports_chunks`] must be true. The result is `SnapshotConflict` if the source's snapshot has been
    /// replaced.
    /// # Errors
    /// As [`Self::fork`].
    pub async fn fork_with(
        &self,
        path: String,
        request: Request,
        snapshot: Option<InheritedSnapshot>,
        body: Bytes,
        admission: Admission,
    ) -> Result<WriteAnswer, Unavailable> {
        let begun = self.write(path.clone(), Step::Begin(self.issue_incarnation(), request.clone()).into()).await?;
        let Ok(Outcome::Fork(Progress::Pending(object))) = begun.result else { return Ok(begun) };
        let rollback = (path.clone(), Step::Resolve(object, request.source.clone()));
        let fork = ForkId { path: path.clone(), object };
        let commit = match snapshot {
            Some(snapshot) => self.prepare_with_snapshot(fork, request, snapshot).await,
            None => self.prepare(fork, request).await,
        };
        let answer = match commit {
            Ok(Ok(step)) => self.write_admitted(path, Operation::Fork { step: Box::new(step), body }, admission).await,
            Ok(Err(rejection)) => Ok(WriteAnswer { result: Err(attribute_to_source(rejection)), ..begun }),
            Err(why) => Err(why),
        };
        if !matches!(answer, Ok(WriteAnswer { result: Ok(Outcome::Created(_)), .. })) {
            self.clean_up(vec![rollback]).await;
        }
        answer
    }

    /// Places the hold on the source, and returns the step that commits the fork.
    async fn prepare(&self, fork: ForkId, request: Request) -> Result<Result<Step, StreamRejection>, Unavailable> {
        let resolved = match request.anchor {
            Some(anchor) => self.fork_offset(&request.source, anchor).await?.map(Some),
            None => Ok(None),
        };
        let (offset, incarnation) = match resolved {
            Ok(resolved) => resolved.unzip(),
            Err(rejection) => return Ok(Err(rejection)),
        };
        let object = fork.object;
        let step = Step::Hold { fork, offset, incarnation, content_type: request.content_type.clone() };
        Ok(self.hold(&request.source, step).await?.map(|grant| Step::Commit(object, request, grant)))
    }

    async fn prepare_with_snapshot(
        &self,
        fork: ForkId,
        request: Request,
        InheritedSnapshot { incarnation, derived_from, offset, manifest }: InheritedSnapshot,
    ) -> Result<Result<Step, StreamRejection>, Unavailable> {
        let fork_offset = request.anchor.unwrap_or_default().0;
        let hold = Step::HoldChunks { fork: fork.clone(), offset: fork_offset, incarnation, snapshot: derived_from };
        let grant = match self.hold(&request.source, hold).await? {
            Ok(grant) => grant,
            Err(rejection) => return Ok(Err(rejection)),
        };
        let mut hasher = SnapshotHasher::new(MANIFEST_CONTENT_TYPE);
        hasher.update(&manifest);
        let step = Box::new(Step::Stage(fork.object, self.issue_incarnation()));
        let staged = self.write(fork.path, Operation::Fork { step, body: manifest }).await?;
        Ok(staged.result.map(|_| Step::CommitStaged(fork.object, request, grant, (offset, hasher.finish()))))
    }

    async fn hold(&self, source: &str, step: Step) -> Result<Result<Grant, StreamRejection>, Unavailable> {
        match self.write(source.to_owned(), step.into()).await?.result {
            Ok(Outcome::Fork(Progress::Held(grant))) => Ok(Ok(grant)),
            Ok(other) => Err(Unavailable::Internal(format!("unexpected result of a hold: {other:?}"))),
            Err(rejection) => Ok(Err(rejection)),
        }
    }

    /// The offset `count` bytes or JSON messages after `anchor`.
    async fn fork_offset(
        &self,
        source: &str,
        (anchor, mut count): (Offset, u64),
    ) -> Result<Result<(Offset, Incarnation), StreamRejection>, Unavailable> {
        let incarnation = match self.head(source).await? {
            Ok(head) if json::is_json(&head.content_type) => Some(head.incarnation),
            other => return Ok(other.map(|head| (Offset(anchor.0.saturating_add(count)), head.incarnation))),
        };
        let mut offset = anchor;
        while offset.since(anchor) <= json::MESSAGE_BYTES_MAX {
            // Read even for a count of 0, which checks that the anchor is a message boundary.
            let path = source.to_owned();
            let from = ReadFrom::At(offset);
            let request = ReadRequest { path, incarnation, from, length_max: SCAN_BYTES, leader: true, wait_ms: None };
            let read = match self.read(request).await? {
                Ok(read) => read,
                Err(rejection) => return Ok(Err(rejection)),
            };
            for (message, _) in read.body.split_inclusive(|byte| *byte == json::BOUNDARY).zip(0..count) {
                offset.0 += message.len() as u64;
                count -= 1;
            }
            if count == 0 {
                return Ok(Ok((offset, read.incarnation)));
            }
            if read.up_to_date {
                return Ok(Err(ForkError::PastEnd.into()));
            }
        }
        Ok(Err(ForkError::SubOffsetTooLarge.into()))
    }

    /// Sends cleanup steps and their follow-up steps. [`Self::sweep_forks`] retries any that fail.
    pub async fn clean_up(&self, mut steps: Vec<Cleanup>) {
        let all = async {
            while let Some((path, step)) = steps.pop() {
                match self.write(path, step.into()).await.map(|answer| answer.result) {
                    Ok(Ok(Outcome::Fork(Progress::Cleanup(next)))) => steps.extend(next),
                    result => tracing::debug!(?result, "fork cleanup failed and will be retried"),
                }
            }
        };
        tokio::time::timeout(CLEANUP_TIMEOUT, all).await.unwrap_or_default();
    }

    /// Cleans up after expired forks and interrupted requests, until dropped. A server runs this once.
    pub async fn sweep_forks(self) {
        let mut due = self.shared.cleanups.subscribe();
        let mut running = JoinSet::new();
        loop {
            for step in due.recv().await.unwrap_or_default() {
                if running.len() >= CLEANUPS_MAX {
                    running.join_next().await;
                }
                let handle = self.clone();
                running.spawn(async move { handle.clean_up(vec![step]).await });
            }
        }
    }
}

/// Rewords an error of the source, which a client would otherwise attribute to the fork's path.
fn attribute_to_source(rejection: StreamRejection) -> StreamRejection {
    match rejection {
        StreamRejection::StreamNotFound => ForkError::SourceNotFound.into(),
        StreamRejection::SoftDeleted | StreamRejection::IncarnationMismatch { .. } => ForkError::SourceDeleted.into(),
        StreamRejection::OffsetOutOfRange { .. } => ForkError::PastEnd.into(),
        other => other,
    }
}
