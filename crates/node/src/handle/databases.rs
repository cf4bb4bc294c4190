//! Requests about databases that the leaders of their streams serve.

use super::Handle;
use super::forward::{Chunk, Request, Retry};
use crate::api::Unavailable;
use crate::api::databases::DatabaseFacts;

use crate::shard::ShardCore;
use crate::threads::{PeerHandler, Reply};
use bytes::Bytes;
use highwater_api::copies::{CopyStatus, Exchange, Update};
use highwater_base::Lock as _;
use highwater_cluster::version::V8;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

/// How long an exchange may take. A group without a leader must not make the copies in other groups look dead.
const EXCHANGE_TIMEOUT: Duration = Duration::from_millis(1_500);

impl Handle {
    /// Whether every node serves [`Self::exchange_copies`] and [`Self::query_database`].
    #[must_use]
    pub fn tracks_copies(&self) -> bool {
        self.routes().topology.supports(V8)
    }

    /// Gives each report to the leader of its stream, and waits for news from any of them.
    pub async fn exchange_copies(&self, Exchange { host, watcher, cursors, reports, wait_ms }: Exchange) -> Update {
        let started = Instant::now();
        let empty = Exchange { host, watcher, ..Exchange::default() };
        let mut parts = BTreeMap::new();
        for cursor in cursors.into_iter().filter(|cursor| cursor.group < self.groups()) {
            parts.insert(cursor.group, Exchange { cursors: vec![cursor], ..empty.clone() });
        }
        for report in reports {
            parts.entry(self.group(&report.path)).or_insert_with(|| empty.clone()).reports.push(report);
        }
        // The first group with news ends the wait in the others, so all must have their reports before it begins.
        let first_wait_ms = if parts.len() == 1 { wait_ms } else { 0 };
        let mut update = Update::default();
        for part in self.exchange_all(parts, first_wait_ms, started).join_all().await {
            merge(&mut update, part);
        }
        if first_wait_ms < wait_ms && !update.urgent {
            let parts = update
                .cursors
                .iter()
                .map(|cursor| (cursor.group, Exchange { cursors: vec![*cursor], ..empty.clone() }));
            let left_ms = wait_ms.saturating_sub(started.elapsed().as_millis() as u64);
            let mut waits = self.exchange_all(parts.collect(), left_ms, started);
            while !update.urgent
                && let Some(Ok(part)) = waits.join_next().await
            {
                merge(&mut update, part);
            }
        }
        update
    }

    fn exchange_all(&self, parts: BTreeMap<u32, Exchange>, wait_ms: u64, started: Instant) -> JoinSet<Update> {
        let mut calls = JoinSet::new();
        for (group, part) in parts {
            let handle = self.clone();
            calls.spawn(async move {
                match timeout_at(started + EXCHANGE_TIMEOUT, handle.exchange_in(group, Exchange { wait_ms, ..part }))
                    .await
                {
                    Ok(Ok(update)) => update,
                    _ => Update { lost: vec![group], urgent: true, ..Update::default() },
                }
            });
        }
        calls
    }

    pub(crate) async fn exchange_in(&self, group: u32, exchange: Exchange) -> Result<Update, Unavailable> {
        let local = || self.exchange_here(group, exchange.clone());
        self.routed(group, Retry::READ, || Request::Copies(group, exchange.clone()), local).await
    }

    /// The copies of a database whose stream this node leads.
    pub async fn copies_here(&self, path: &str) -> Vec<CopyStatus> {
        let (group, path) = (self.group(path), path.to_owned());
        self.query_core(move |core| copies(core, group, &path)).await.unwrap_or_default()
    }

    /// The databases that this node leads and that may need attention.
    pub async fn database_facts(&self) -> DatabaseFacts {
        self.query_core(facts).await.unwrap_or_default()
    }

    /// Sets what serves [`Self::query_database`] on this node.
    pub fn serve_database_queries(&self, handler: PeerHandler) {
        *self.shared.database_peer.locked() = Some(handler);
    }

    /// Runs a query on the leader of a database's stream, so that the stream's bytes cross no link.
    /// # Errors
    /// `NoLeader`, or the error of a stopped group.
    pub async fn query_database(&self, path: &str, query: Bytes) -> Result<Bytes, Unavailable> {
        let request = || Request::Database(path.to_owned(), Chunk(query.clone()));
        let local = || self.query_database_here(path.to_owned(), query.clone());
        Ok(self.routed(self.group(path), Retry { idempotent: true, ..Retry::SNAPSHOT }, request, local).await?.0)
    }

    pub(crate) async fn query_database_here(&self, path: String, query: Bytes) -> Result<Chunk, Unavailable> {
        self.route(&path)?;
        let handler = self.shared.database_peer.locked().clone();
        Ok(Chunk(handler.ok_or(Unavailable::GroupRestarting)?(query).await))
    }
}

fn merge(update: &mut Update, part: Update) {
    let is_replaced = |group: u32| part.lost.contains(&group) || part.cursors.iter().any(|newer| newer.group == group);
    update.cursors.retain(|cursor| !is_replaced(cursor.group));
    update.cursors.extend(part.cursors);
    update.databases.retain(|view| !part.lost.contains(&view.group));
    update.databases.extend(part.databases);
    update.lost.extend(part.lost);
    update.urgent |= part.urgent;
}

fn copies(core: &ShardCore<Reply>, group: u32, path: &str) -> Vec<CopyStatus> {
    core.led(group).ok().and_then(|streams| streams.copies_of(path)).map(|view| view.copies).unwrap_or_default()
}

fn facts(core: &ShardCore<Reply>) -> DatabaseFacts {
    let mut facts = DatabaseFacts::default();
    for streams in (0..core.groups()).filter_map(|group| core.led(group).ok()) {
        streams.add_database_facts(&mut facts);
    }
    facts
}
