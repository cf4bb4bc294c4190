//! Publishes and reads stream snapshots. A large snapshot is uploaded as *staged parts* and then committed. Its bytes
//! pass through in chunks and are never held in memory in full.

use crate::api::StorageFault;
use crate::api::{Unavailable, WriteAnswer};
use crate::handle::Handle;
use crate::handle::forward::{Chunk, Request, Retry};
use crate::handle::read::RELOCATIONS_MAX;
use crate::shard::{SnapshotAnswer, SnapshotQuery, SnapshotQueryKind, request};
use crate::threads::Reply;
use bytes::Bytes;
use highwater_base::limits::READ_BYTES_MAX;
use highwater_base::{Digest, Incarnation, Offset};
use highwater_store::ReadError;
use highwater_stream::{
    Operation, Outcome, PublishSnapshot, SnapshotHead, SnapshotPart, SnapshotScope, SnapshotSource, StreamRejection,
};
use std::ops::Range;

/// Hashes a snapshot: the length of its content type, the content type, and its bytes.
#[derive(Debug, Clone)]
pub struct SnapshotHasher(blake3::Hasher);

impl SnapshotHasher {
    /// Begins the digest of a snapshot of this content type, normalised.
    #[must_use]
    pub fn new(content_type: &str) -> Self {
        let mut hasher = blake3::Hasher::new();
        hasher.update(&(content_type.len() as u64).to_le_bytes()).update(content_type.as_bytes());
        Self(hasher)
    }

    /// Adds the snapshot's next bytes.
    pub fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    /// The digest of everything that was added.
    #[must_use]
    pub fn finish(&self) -> Digest {
        Digest(*self.0.finalize().as_bytes())
    }
}

/// A snapshot to publish whose parts are staged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartsCommit {
    /// The stream.
    pub path: String,
    /// If set, the stream must have this incarnation ID.
    pub incarnation: Option<Incarnation>,
    /// The fields that identify the snapshot.
    pub head: SnapshotHead,
    /// The snapshot's own content type, normalised.
    pub content_type: String,
    /// Its parts, in order.
    pub parts: Vec<Incarnation>,
}

impl Handle {
    pub(crate) async fn query_snapshot(
        &self,
        path: &str,
        incarnation: Option<Incarnation>,
        about: SnapshotQueryKind,
    ) -> Result<Result<SnapshotAnswer, StreamRejection>, Unavailable> {
        let question = SnapshotQuery { path: path.to_owned(), incarnation, about };
        let local = || self.call(request::Snapshot { query: question.clone() });
        self.routed(self.group(path), Retry::READ, || Request::Snapshot(question.clone()), local).await
    }

    /// The result of publishing this snapshot, if it is known without reading its bytes.
    /// # Errors
    /// `NoLeader`, or the error of a stopped group.
    pub async fn check_publish(
        &self,
        path: &str,
        incarnation: Option<Incarnation>,
        named: SnapshotHead,
    ) -> Result<Result<Option<Outcome>, StreamRejection>, Unavailable> {
        match self.query_snapshot(path, incarnation, SnapshotQueryKind::Publish(named)).await? {
            Ok(SnapshotAnswer::Publish(known)) => Ok(Ok(known)),
            Ok(_) => Err(unexpected_reply()),
            Err(rejection) => Ok(Err(rejection)),
        }
    }

    /// The latest snapshot, if it is the one at `offset`.
    /// # Errors
    /// `NoLeader` or that of a stopped group.
    pub async fn snapshot(
        &self,
        path: &str,
        incarnation: Option<Incarnation>,
        offset: Offset,
    ) -> Result<Result<SnapshotScope, StreamRejection>, Unavailable> {
        match self.query_snapshot(path, incarnation, SnapshotQueryKind::Latest(offset)).await? {
            Ok(SnapshotAnswer::Latest(scope)) => Ok(Ok(scope)),
            Ok(_) => Err(unexpected_reply()),
            Err(rejection) => Ok(Err(rejection)),
        }
    }

    /// Reads a prefix of `range`, at most 8 MiB, from a snapshot part. `None` if the snapshot was replaced or the
    /// stream was deleted.
    /// # Errors
    /// The error of a stopped group, `StoredBytesDamaged`, or `Internal` if the bytes cannot be read.
    pub async fn read_part(&self, path: &str, object: u64, range: Range<u64>) -> Result<Option<Bytes>, Unavailable> {
        let request = || Request::ReadPart(path.to_owned(), object, range.clone());
        let chunk =
            self.routed(self.group(path), Retry::READ, request, || self.read_part_here(path, object, range.clone()));
        Ok(chunk.await?.map(|Chunk(bytes)| bytes))
    }

    pub(crate) async fn read_part_here(
        &self,
        path: &str,
        object: u64,
        range: Range<u64>,
    ) -> Result<Option<Chunk>, Unavailable> {
        if range.is_empty() {
            return Ok(Some(Chunk(Bytes::new())));
        }
        let range = range.start..range.end.min(range.start.saturating_add(READ_BYTES_MAX));
        for _ in 0..RELOCATIONS_MAX {
            let located = self.call(request::Locate { path: path.to_owned(), object, range: range.clone() }).await?;
            if located.plan.is_empty() {
                return Ok(None);
            }
            let reader = self.shared.reader(located.group);
            let Some(reader) = reader else {
                return Err(Unavailable::Internal("the group's files are not open".to_owned()));
            };
            let permit = self.cold_read_permit(Some(&located.plan), located.group).await?;
            let group = located.group.0;
            let read = tokio::task::spawn_blocking(move || reader.read(&located.plan)).await;
            drop(permit);
            // Forks read streams' own objects this way too.
            let of_stream = move |core: &crate::shard::ShardCore<Reply>| {
                core.led_streams(group)
                    .is_ok_and(|(machine, _)| machine.holder_of(object).is_some_and(|holder| !holder.snapshot))
            };
            let snapshot = matches!(read, Ok(Ok(_))) || !self.query_core(of_stream).await?;
            match read.unwrap_or_else(|error| Err(ReadError::Log(error.to_string()))) {
                Ok(bytes) => return Ok(Some(Chunk(bytes))),
                Err(ReadError::Moved) => {}
                Err(ReadError::Damaged { path: file, position, fault }) => {
                    let file = file.display().to_string();
                    let why = format!("{file}, byte {position}: {fault}");
                    self.shared.storage.note_in(
                        Some(object),
                        StorageFault {
                            group,
                            file,
                            position,
                            what: fault.to_string(),
                            stream: Some(path.to_owned()),
                            snapshot,
                            from: Some(range.start),
                            to: Some(range.end),
                        },
                    );
                    return Err(Unavailable::StoredBytesDamaged(why));
                }
                Err(ReadError::LogDamaged(why)) => {
                    self.record_log_corruption(group, &why, path.to_owned(), snapshot, range);
                    return Err(Unavailable::StoredBytesDamaged(why));
                }
                Err(error) => return Err(self.read_failed(&error)),
            }
        }
        Err(Unavailable::Internal("the data was relocated during every read attempt; retry".to_owned()))
    }

    /// Publishes a snapshot from staged parts. Reads them all and verifies the digest before proposing. Runs to
    /// completion even if the caller has gone.
    /// # Errors
    /// `SnapshotCommitsBusy` or `SnapshotCommitInProgress` before anything is read; otherwise as [`Handle::write`].
    pub async fn commit_parts(&self, commit: PartsCommit) -> Result<Result<WriteAnswer, StreamRejection>, Unavailable> {
        let PartsCommit { path, incarnation, head, content_type, parts } = &commit;
        let request = || Request::CommitParts(path.clone(), *incarnation, *head, content_type.clone(), parts.clone());
        self.routed(self.group(path), Retry::SNAPSHOT, request, || self.commit_here(commit.clone(), None)).await
    }

    pub(super) async fn commit_here(
        &self,
        commit: PartsCommit,
        owner_epoch: Option<u64>,
    ) -> Result<Result<WriteAnswer, StreamRejection>, Unavailable> {
        let running = self.shared.commits.begin(&commit.path)?;
        let handle = self.clone();
        let task = tokio::spawn(async move {
            let answer = handle.commit(commit, owner_epoch).await;
            drop(running);
            answer
        });
        task.await.unwrap_or_else(|error| Err(Unavailable::Internal(error.to_string())))
    }

    async fn commit(
        &self,
        commit: PartsCommit,
        owner_epoch: Option<u64>,
    ) -> Result<Result<WriteAnswer, StreamRejection>, Unavailable> {
        let about = SnapshotQueryKind::Parts(commit.parts.clone());
        let digest_matches = match self.query_snapshot(&commit.path, commit.incarnation, about).await? {
            Ok(SnapshotAnswer::Parts(parts)) => self.has_digest(&commit, &parts).await?,
            Ok(_) => return Err(unexpected_reply()),
            Err(rejection) => return Ok(Err(rejection)),
        };
        let publish = PublishSnapshot {
            incarnation: commit.incarnation,
            offset: commit.head.offset,
            digest: commit.head.digest,
            digest_matches,
            content_type: commit.content_type,
            source: SnapshotSource::Parts(commit.parts),
        };
        self.write(commit.path, Operation::PublishSnapshot(publish).under(owner_epoch)).await.map(Ok)
    }

    /// Whether the concatenated parts have the digest that the commit states.
    async fn has_digest(&self, commit: &PartsCommit, parts: &[SnapshotPart]) -> Result<bool, Unavailable> {
        let mut hasher = SnapshotHasher::new(&commit.content_type);
        for part in parts {
            let mut at = 0;
            while at < part.length {
                let Some(bytes) = self.read_part(&commit.path, part.object, at..part.length).await? else {
                    // The part was deleted meanwhile. Applying the commit reports that before it checks the digest.
                    return Ok(false);
                };
                at += bytes.len() as u64;
                hasher = hashed(hasher, bytes).await?;
            }
        }
        Ok(hasher.finish() == commit.head.digest)
    }

    /// Removes every staged part of a stream that no snapshot took.
    /// # Errors
    /// `SnapshotCommitInProgress` while one is being committed; as [`Handle::write`].
    pub async fn discard_parts(
        &self,
        path: String,
        incarnation: Option<Incarnation>,
    ) -> Result<WriteAnswer, Unavailable> {
        let local = || async {
            if self.shared.commits.lock().contains(&path) {
                return Err(Unavailable::SnapshotCommitInProgress);
            }
            self.write(path.clone(), Operation::DiscardParts { incarnation }).await
        };
        self.routed(self.group(&path), Retry::WRITE, || Request::DiscardParts(path.clone(), incarnation), local).await
    }
}

async fn hashed(mut hasher: SnapshotHasher, bytes: Bytes) -> Result<SnapshotHasher, Unavailable> {
    let work = move || {
        hasher.update(&bytes);
        hasher
    };
    tokio::task::spawn_blocking(work).await.map_err(|error| Unavailable::Internal(error.to_string()))
}

/// The error for a reply of the wrong kind, which the core never sends.
pub(super) fn unexpected_reply() -> Unavailable {
    Unavailable::Internal("internal error: unexpected reply type".to_owned())
}
