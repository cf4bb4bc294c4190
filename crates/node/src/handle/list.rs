//! Lists streams in storage order: by group, then by object key.

use super::Handle;
use super::forward::{Request, Retry};
use crate::api::Unavailable;
use highwater_store::Residence;
use highwater_stream::machine::Listed;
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
            let left = limit - streams.len();
            let (page, next) = self
                .routed(group, Retry::READ, || Request::List(group, from, left), || self.list_here(group, from, left))
                .await?;
            streams.extend(page);
            (group, from) = next.map_or((group + 1, 0), |next| (group, next));
        }
        Ok((streams, (group < self.groups()).then_some((group, from))))
    }

    /// Merges the streams in memory with those in the index.
    pub(crate) async fn list_here(
        &self,
        group: u32,
        from: u64,
        limit: usize,
    ) -> Result<(Vec<Listed>, Option<u64>), Unavailable> {
        let resident = self.ask(move |core| {
            core.led_streams(group)
                .map(|(machine, store)| (Vec::from_iter(machine.list(from).take(limit + 1)), store.lookup()))
        });
        let (resident, lookup) = resident.await??;
        let merged = tokio::task::spawn_blocking(move || {
            let mut read = Ok(());
            let records = lookup.scan(from).map_while(|record| record.map_err(|error| read = Err(error)).ok());
            let merged = BTreeMap::from_iter(Listed::among(records).take(limit + 1).chain(resident));
            read.map(|()| merged).map_err(|error| Unavailable::StoredBytesDamaged(error.to_string()))
        });
        let merged = merged.await.map_err(|error| Unavailable::Internal(error.to_string()))??;
        self.ask(move |core| {
            let (next, (_, store)) = (merged.keys().nth(limit).copied(), core.led_streams(group)?);
            let existing = merged.into_iter().take(limit).filter(|(key, _)| store.residence(*key) != Residence::Absent);
            Ok((existing.map(|(_, stream)| stream).collect(), next))
        })
        .await?
    }
}
