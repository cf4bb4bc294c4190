//! Lists streams in storage order: by group, then by object key. Also reports their recent changes.

use super::Handle;
use super::forward::{Request, Retry};
use crate::api::Unavailable;
use crate::api::snapshot::{SnapshotAnswer, SnapshotQueryKind};
use crate::services::streams::Changes;
use highwater_store::Residence;
use highwater_stream::machine::{Listed, Summary};
use highwater_stream::tail::{Position, Tail};
use std::collections::BTreeMap;

impl Handle {
    /// Up to `limit` streams from a group and an object key on, and where the next page begins.
    /// # Errors
    /// That of a group without a leader, or of an index that cannot be read.
    pub async fn list_streams(
        &self,
        (mut group, mut from): (u32, u64),
        limit: usize,
    ) -> Result<(Vec<Listed>, Option<(u32, u64)>), Unavailable> {
        let mut streams = Vec::new();
        while group < self.groups() && streams.len() < limit {
            let (page, next) = self.scan(group, from, limit - streams.len()).await?;
            streams.extend(page.into_iter().map(|summary| summary.listed));
            match next {
                Some(next) => from = next,
                None => {
                    group += 1;
                    from = 0;
                }
            }
        }
        Ok((streams, (group < self.groups()).then_some((group, from))))
    }

    /// Up to `limit` streams of one group, and the object key at which the next page begins.
    /// # Errors
    /// As [`Self::list_streams`].
    pub async fn scan(&self, group: u32, from: u64, limit: usize) -> Result<(Vec<Summary>, Option<u64>), Unavailable> {
        self.routed(group, Retry::READ, || Request::List(group, from, limit), || self.list_here(group, from, limit))
            .await
    }

    /// A group's position, and the streams that changed after `since`. Where these are unknown, [`Self::scan`] the group
    /// and continue from the returned position.
    /// # Errors
    /// That of a group without a leader.
    pub async fn changes(&self, group: u32, since: Option<Position>) -> Result<Changes, Unavailable> {
        let local = || async { self.query_core(move |core| Ok(core.led(group)?.changes(since))).await? };
        self.routed(group, Retry::READ, || Request::Changes(group, since), local).await
    }

    /// The extent of a stream, and the position from which [`Self::changes`] continues.
    /// # Errors
    /// That of a group without a leader.
    pub async fn tail(&self, path: &str) -> Result<(Position, Option<Tail>), Unavailable> {
        match self.query_snapshot(path, None, SnapshotQueryKind::Tail).await? {
            Ok(SnapshotAnswer::Tail(position, tail)) => Ok((position, tail)),
            other => Err(Unavailable::Internal(format!("unexpected result of a query: {other:?}"))),
        }
    }

    /// Merges the streams in memory with those in the index.
    pub(crate) async fn list_here(
        &self,
        group: u32,
        from: u64,
        limit: usize,
    ) -> Result<(Vec<Summary>, Option<u64>), Unavailable> {
        let resident = self.query_core(move |core| {
            core.led_streams(group)
                .map(|(machine, store)| (Vec::from_iter(machine.list(from).take(limit + 1)), store.lookup()))
        });
        let (resident, lookup) = resident.await??;
        let merged = tokio::task::spawn_blocking(move || {
            let mut read = Ok(());
            let records = lookup.scan(from).map_while(|record| record.map_err(|error| read = Err(error)).ok());
            let merged: BTreeMap<_, _> = Summary::among(records).take(limit + 1).chain(resident).collect();
            read.map(|()| merged).map_err(|error| Unavailable::StoredBytesDamaged(error.to_string()))
        });
        let merged = merged.await.map_err(|error| Unavailable::Internal(error.to_string()))??;
        self.query_core(move |core| {
            let (next, (_, store)) = (merged.keys().nth(limit).copied(), core.led_streams(group)?);
            let existing = merged.into_iter().take(limit).filter(|(key, _)| store.residence(*key) != Residence::Absent);
            Ok((existing.filter_map(|(_, stream)| stream).collect(), next))
        })
        .await?
    }
}
