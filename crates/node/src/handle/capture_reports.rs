//! Keeps a restart or a change of leader from forgetting a capture that has vanished.
//!
//! Each group's leader stores the reports of its open captures in one of two internal streams, and the next leader
//! repeats them (`docs/formats/capture.md`). Like the reports, this is advisory: a failure is retried, and fails no
//! request.

use super::Handle;
use crate::api::{ReadRequest, Unavailable};
use crate::shard::{ShardCore, request};
use crate::threads::{Reply, StoredCaptures};
use bytes::Bytes;
use highwater_api::copies::{Exchange, Intent, Update, is_captured};
use highwater_base::{GroupId, limits};
use highwater_stream::tail::INTERNAL;
use highwater_stream::{Create, Operation, ReadFrom};
use std::time::Duration;

const CONTENT_TYPE: &str = "application/vnd.highwater.captures.v1";
/// A group that commits nothing must not hold up the others.
const TIMEOUT: Duration = Duration::from_secs(2);

impl Handle {
    /// Brings the stored captures of the groups that this node leads up to date. Call it every few seconds.
    pub async fn store_captures(&self) {
        for group in 0..self.groups() {
            if self.tracks_copies() && self.shared.rejection(GroupId(group)).is_none() {
                _ = tokio::time::timeout(TIMEOUT, Box::pin(self.store_captures_of(group))).await;
            }
        }
    }

    /// Gives this node's shard the reports for one group.
    pub(super) async fn exchange_here(&self, group: u32, exchange: Exchange) -> Result<Update, Unavailable> {
        let has_capture = exchange.reports.iter().any(|report| is_captured(&report.id));
        let closes = exchange.reports.iter().any(|report| is_captured(&report.id) && report.intent == Intent::Close);
        // First, so that a stored report cannot undo a close.
        if let Some(stored) = self.shared.stored_captures.get(group as usize).filter(|_| has_capture) {
            _ = Box::pin(self.repeat_captures(group, &mut *stored.lock().await)).await;
        }
        let update = self.call(request::Copies { group: GroupId(group), exchange }).await?;
        // Before the response, because the server is often stopped right after the application.
        if closes {
            _ = Box::pin(self.store_captures_of(group)).await;
        }
        Ok(update)
    }

    async fn store_captures_of(&self, group: u32) -> Result<(), Unavailable> {
        let mut stored = self.shared.stored_captures[group as usize].lock().await;
        self.repeat_captures(group, &mut stored).await?;
        let (term, captures) = self.query_core(move |core| open_captures(core, group)).await??;
        let encode = || serde_json::to_vec(&captures).expect("reports are JSON").into();
        let content = if captures.is_empty() { Bytes::new() } else { encode() };
        if stored.term != Some(term) || stored.content.as_ref() == Some(&content) {
            return Ok(());
        }
        // A node that has lost the lead must not write through its successor.
        let here = Self { forwards: false, ..self.clone() };
        let paths = self.captures_paths(group);
        let (old, new) = (&paths[stored.current], &paths[1 - stored.current]);
        let delete = Operation::Delete { incarnation: None };
        stored.content = None;
        here.write(new.clone(), delete.clone()).await?;
        // The old stream goes last, so that a crash or a full disk leaves one of them.
        if !content.is_empty() {
            let create = Create::plain(CONTENT_TYPE, self.issue_incarnation(), content.clone());
            if here.write(new.clone(), Operation::Create(create)).await?.result.is_err() {
                return Ok(());
            }
            stored.current = 1 - stored.current;
        }
        here.write(old.clone(), delete).await?;
        stored.content = Some(content);
        Ok(())
    }

    /// Does nothing after its first success in a term.
    async fn repeat_captures(&self, group: u32, stored: &mut StoredCaptures) -> Result<(), Unavailable> {
        let term = self.query_core(move |core| term(core, group)).await??;
        if stored.term == Some(term) {
            return Ok(());
        }
        let [first, second] = self.captures_paths(group);
        let contents = [self.read_captures(first).await?, self.read_captures(second).await?];
        for content in &contents {
            for exchange in serde_json::from_slice::<Vec<Exchange>>(content).unwrap_or_default() {
                self.call(request::Copies { group: GroupId(group), exchange }).await?;
            }
        }
        let current = usize::from(contents[0].is_empty());
        let content = contents[1 - current].is_empty().then(|| contents[current].clone());
        *stored = StoredCaptures { term: Some(term), current, content };
        Ok(())
    }

    async fn read_captures(&self, path: String) -> Result<Bytes, Unavailable> {
        let mut request = ReadRequest {
            path,
            incarnation: None,
            from: ReadFrom::Start,
            length_max: limits::READ_BYTES_MAX,
            leader: false,
            wait_ms: None,
        };
        let mut content = Vec::new();
        while let Ok(chunk) = self.read(request.clone()).await? {
            content.extend_from_slice(&chunk.body);
            if chunk.up_to_date {
                break;
            }
            request.from = ReadFrom::At(chunk.next);
        }
        Ok(content.into())
    }

    /// The streams are in the group itself, so that no report depends on a second group.
    fn captures_paths(&self, group: u32) -> [String; 2] {
        let mut candidates = (0..u64::MAX).map(|number| format!("{INTERNAL}captures/{number}"));
        std::array::from_fn(|_| candidates.find(|path| self.group(path) == group).expect("every group has paths"))
    }
}

fn term(core: &ShardCore<Reply>, group: u32) -> Result<u64, Unavailable> {
    Ok(core.led(group)?.copies_term())
}

fn open_captures(core: &ShardCore<Reply>, group: u32) -> Result<(u64, Vec<Exchange>), Unavailable> {
    let streams = core.led(group)?;
    Ok((streams.copies_term(), streams.open_captures()))
}
