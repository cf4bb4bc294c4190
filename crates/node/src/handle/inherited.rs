//! Serves reads of a forked stream that start in data inherited from its ancestors.

use super::Handle;
use crate::api::json;
use crate::api::snapshot::{SnapshotAnswer, SnapshotQueryKind};
use crate::api::{ReadAnswer, ReadRequest, Unavailable};
use crate::read_budget::ClientId;
use bytes::Bytes;
use highwater_base::{Offset, limits};
use highwater_stream::ReadScope;
use highwater_stream::fork::{ForkId, Origin};

impl Handle {
    /// Joins the bytes of a chain of forks, as [`Self::read_begun`] returns them. `None` if some are gone.
    pub(super) async fn read_inherited(
        &self,
        request: &ReadRequest,
        (scope, origin): (ReadScope, Origin),
        bytes: u64,
        client: ClientId,
    ) -> Result<Option<ReadAnswer>, Unavailable> {
        let is_json = json::is_json(&scope.content_type);
        let start = scope.start.0;
        let length = scope.next.since(scope.start).min(request.length_max).min(limits::READ_BYTES_MAX);
        // The byte before a JSON read shows whether it begins at a message boundary.
        let lead = usize::from(is_json && scope.start > scope.retained);
        let from = start - lead as u64;
        let to = start + if is_json { length } else { length.min(bytes) };

        // Each stream of the chain, newest first, with the offset at which its part of the read ends.
        let mut chain = vec![(ForkId { path: request.path.clone(), object: scope.object }, to)];
        let mut parent = Some(origin);
        while let Some((origin, (fork, end))) = parent.filter(|origin| from < origin.offset.0).zip(chain.last()) {
            let source = self.query_snapshot(&origin.source, None, SnapshotQueryKind::SourceOf(fork.clone())).await?;
            let Ok(SnapshotAnswer::SourceOf(layer)) = source else { return Ok(None) };
            chain.push((ForkId { path: origin.source, object: layer.object }, origin.offset.0.min(*end)));
            parent = layer.origin;
        }

        let reservation =
            self.shared.read_budget.wait(to - from, client).await.ok_or(Unavailable::ReadBytesExhausted)?;
        let mut chunks = Vec::new();
        let mut at = from;
        for (stream, end) in chain.into_iter().rev() {
            while at < end {
                let Some(chunk) = self.read_part(&stream.path, stream.object, at..end).await? else { return Ok(None) };
                at += chunk.len() as u64;
                chunks.push(chunk);
            }
        }
        let body: Bytes = if let [only] = &chunks[..] { only.clone() } else { chunks.concat().into() };
        let next = Offset(start + length);
        Ok(Some(ReadAnswer {
            start: scope.start,
            next,
            incarnation: scope.incarnation,
            content_type: scope.content_type,
            up_to_date: next == scope.next,
            closed: scope.closed && next == scope.next,
            boundary: lead == 0 || body[0] == json::BOUNDARY,
            body: reservation.around(body.slice(lead..)),
            timed_out: false,
        }))
    }
}
