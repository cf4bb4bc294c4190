//! Records the end offset of each subscribed stream in the replicated subscription log, so that subscribers are woken
//! for new data.

use super::state::Subscriptions;
use crate::error::Error;
use highwater_stream::subscription::{Command, Observation};
use highwater_stream::tail::{Change, Position};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::task::JoinSet;

/// Streams per page of a scan, and per log entry.
const PAGE_STREAMS: usize = 1_024;
const ENTRY_STREAMS: usize = 256;

/// A group's position is logged at least this often, in entries, so that other nodes can resume without a scan.
const LAG_MAX: u64 = 1_024;

impl Subscriptions {
    /// Makes the registry reflect the appends that were acknowledged before this call.
    pub(super) async fn observe_all(self: &Arc<Self>) -> Result<(), Error> {
        let groups = (0..self.context.service.groups()).map(|group| Arc::clone(self).observe(group));
        JoinSet::from_iter(groups).join_all().await.into_iter().collect()
    }

    pub(super) async fn observe(self: Arc<Self>, group: u32) -> Result<(), Error> {
        let mut observed = self.observed[group as usize].lock().await;
        let (revision, Some(logged)) = ({
            let registry = &self.log.replica().registry;
            (registry.revision(), registry.since(group))
        }) else {
            return Ok(());
        };
        let since = logged.map(|logged| if observed.0 == revision { logged.max(observed.1) } else { logged });
        let (position, changes) = self.context.service.changes(group, since).await?;
        let scanned = changes.is_none();
        let mut rest: Vec<Change> = match changes {
            Some(changes) => {
                changes.into_iter().filter(|(path, _)| self.log.replica().registry.watches(path)).collect()
            }
            None => self.scan(group).await?,
        };
        self.skip_dropped(position, &rest).await?;
        let mut partial = scanned || !rest.is_empty() || position.index >= logged.unwrap_or_default().index + LAG_MAX;
        while partial {
            let changes = rest.split_off(rest.len().saturating_sub(ENTRY_STREAMS));
            partial = !rest.is_empty();
            self.log
                .propose(Command::Observe(Observation { revision, group, position, scanned, partial, changes }))
                .await?;
            self.changed.notify_one();
        }
        *observed = (revision, position);
        Ok(())
    }

    /// Moves the cursors that a retention policy has passed. Their subscribers would otherwise get 410 for ever.
    async fn skip_dropped(&self, position: Position, changes: &[Change]) -> Result<(), Error> {
        let node = &self.context.service;
        for (path, tail) in changes {
            let Some(tail) = tail.filter(|tail| tail.retained.0 > 0) else { continue };
            let bytes = self.log.replica().registry.dropped_bytes(path, tail);
            if bytes == 0 || !matches!(node.retention_policy(path, None).await?, Ok(Some(_))) {
                continue;
            }
            // With a snapshot, the 410 tells the subscriber to load it.
            if node.head(path).await?.is_ok_and(|stream| stream.snapshot.is_none()) {
                self.log.propose(Command::Skip(path.clone(), position, tail)).await?;
                self.skipped_bytes.fetch_add(bytes, Ordering::Relaxed);
                tracing::warn!(event = "subscription_skipped", path, bytes, "retention dropped unacknowledged data");
            }
        }
        Ok(())
    }

    async fn scan(&self, group: u32) -> Result<Vec<Change>, Error> {
        let (mut found, mut next) = (BTreeMap::new(), Some(0));
        while let Some(from) = next {
            let (page, after_page) = self.context.service.scan(group, from, PAGE_STREAMS).await?;
            next = after_page;
            let registry = &self.log.replica().registry;
            found.extend(
                page.into_iter()
                    .map(|stream| (stream.listed.path, stream.tail))
                    .filter(|(path, _)| registry.watches(path)),
            );
        }
        Ok(self.log.replica().registry.differences(group, &found))
    }
}
