//! Direct reads (*probes*) of a single server, with which the oracle (the model of the expected state) checks its
//! contents. They bypass the network and return at once.

use bytes::Bytes;
use highwater_base::{Incarnation, Millis, Offset};
use highwater_control::View;
use highwater_node::shard::{Answer, Input, SnapshotAnswer, SnapshotQuery, request};
use highwater_node::threadless::ThreadlessNode;
use highwater_node::{GroupState, ReadAnswer, ReadRequest};
use highwater_store::ReadError;
use highwater_stream::{Head, ReadFrom, StreamRejection};
use std::sync::Arc;

/// The reply handle for probes.
const PROBE: u64 = u64::MAX;

/// Attempts to fetch bytes. A probe may hit a transient disk fault that was meant for another request.
const ATTEMPTS_MAX: u32 = 4;

/// The replies to clients that a node has produced during probes, with their handles.
type Deferred = Vec<(u64, Answer)>;

/// The server at one instant.
pub struct Probe<'a> {
    /// `None` while the server is down.
    pub(crate) process: Option<(&'a mut ThreadlessNode<u64>, &'a mut Deferred)>,
    /// The server's wall clock.
    pub(crate) wall: Millis,
}

impl Probe<'_> {
    fn node(&self) -> Option<&ThreadlessNode<u64>> {
        self.process.as_ref().map(|(node, _)| &**node)
    }

    /// Whether the server is up and every stream group accepts requests.
    #[must_use]
    pub fn serves(&self) -> bool {
        let groups = self.node().map(|node| node.core().status()).unwrap_or_default();
        !groups.is_empty() && groups.iter().all(|group| group.state == GroupState::Serving)
    }

    /// The latest published keys, accounts and plans. `None` while the server is down or its control plane is starting.
    #[must_use]
    pub fn view(&self) -> Option<&Arc<View>> {
        self.node()?.control()
    }

    /// A bucket's reported usage in bytes.
    #[must_use]
    pub fn stored_bytes(&self, bucket: &str) -> u64 {
        self.node().map_or(0, |node| node.core().stored_bytes(bucket))
    }

    /// Whether the server has produced replies during probes, which the oracle has yet to see.
    #[must_use]
    pub fn has_deferred_replies(&self) -> bool {
        self.process.as_ref().is_some_and(|(_, deferred)| !deferred.is_empty())
    }

    /// A stream's metadata; `None` if the server is unavailable.
    pub fn probe_head(&mut self, path: &str) -> Option<Result<Head, StreamRejection>> {
        let at = self.wall;
        match self.probe(Input::request(PROBE, request::Head { path: path.to_owned(), at }))? {
            Answer::Head(Ok(answer)) => Some(answer),
            _ => None,
        }
    }

    /// A stream's bytes from an offset on; `None` if the server is unavailable.
    pub fn probe_read(
        &mut self,
        path: &str,
        incarnation: Incarnation,
        from: Offset,
    ) -> Option<Result<ReadAnswer, ReadError>> {
        let request = ReadRequest {
            path: path.to_owned(),
            incarnation: Some(incarnation),
            from: ReadFrom::At(from),
            length_max: u64::MAX,
            leader: false,
            wait_ms: None,
        };
        let mut attempts = 0;
        loop {
            let located = match self.probe(Input::request(PROBE, request::Read { request: request.clone() }))? {
                Answer::Read(Ok(Ok(located))) => located,
                _ => return None,
            };
            let fetched = self.node()?.fetch(located);
            attempts += 1;
            if !is_transient(&fetched) || attempts == ATTEMPTS_MAX {
                return Some(fetched);
            }
        }
    }

    /// The reply to a snapshot query; `None` if the server is unavailable.
    pub fn probe_snapshot(&mut self, query: SnapshotQuery) -> Option<Result<SnapshotAnswer, StreamRejection>> {
        match self.probe(Input::request(PROBE, request::Snapshot { query }))? {
            Answer::Snapshot(Ok(answer)) => Some(answer),
            _ => None,
        }
    }

    /// The `length` bytes of a snapshot part. The outer `None` means that the server is unavailable, the inner one that
    /// the part is gone.
    pub fn probe_object(&mut self, path: &str, object: u64, length: u64) -> Option<Result<Option<Bytes>, ReadError>> {
        let mut attempts = 0;
        loop {
            let input = Input::request(PROBE, request::Locate { path: path.to_owned(), object, range: 0..length });
            let Answer::Located(Ok(located)) = self.probe(input)? else { return None };
            if located.plan.is_empty() {
                return Some(Ok(None));
            }
            let fetched = self.node()?.fetch_object(&located);
            attempts += 1;
            if !is_transient(&fetched) || attempts == ATTEMPTS_MAX {
                return Some(fetched.map(Some));
            }
        }
    }

    /// Runs a probe in its own turn. Replies to other requests are kept for later.
    fn probe(&mut self, input: Input<u64>) -> Option<Answer> {
        let (node, deferred) = self.process.as_mut()?;
        deferred.extend(node.answers());
        node.turn([input]);
        let (found, others): (Vec<_>, Vec<_>) = node.answers().into_iter().partition(|(token, _)| *token == PROBE);
        deferred.extend(others);
        found.into_iter().next().map(|(_, answer)| answer)
    }
}

/// Whether a fetch error may be transient.
fn is_transient<T>(fetched: &Result<T, ReadError>) -> bool {
    matches!(fetched, Err(ReadError::Io { .. } | ReadError::Log(_) | ReadError::LogDamaged(_) | ReadError::Moved))
}
