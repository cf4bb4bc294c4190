//! Hands what a reader has found missing or corrupt to the writer, which repairs it from its disk.

use super::catalog::Catalog;
use super::local::folder::request_repair;
use super::store::reader::Store;
use super::system::show_time;
use crate::error::Result;
use crate::record::{self, report_damage};
use highwater_base::Lock as _;
use highwater_client::snapshot::ChunkId;
use highwater_sqlite::capture::{Findings, Options};
use std::collections::{BTreeSet, HashSet};
use std::path::Path;

/// Keeps the directory's record small. The writer's own listing finds every chunk that is missing.
const RECORDED_CHUNKS_MAX: usize = 1_000;

/// Does nothing unless reads of `store` have met damage. `root` is the writer's directory, if that is on this machine.
pub(super) fn hand_over(store: &Store, root: Option<&Path>, options: &Options) {
    let found = std::mem::take(&mut *store.damage.locked());
    if found.chunks.is_empty() && !found.is_in_catalog {
        return;
    }
    let chunks = in_hexadecimal(found.chunks);
    let is_requested = root.is_some_and(|root| request_repair(root, &chunks).is_ok());
    if is_requested {
        log!("`protect` repairs the stored files from this directory, now or at its next start");
        return;
    }
    report_damage(store.url(), options, |findings| add_chunks(findings, &chunks));
}

/// The disk cannot repair an earlier state, but the writer must not reuse its bad chunks if such a file comes again.
pub(super) fn hand_over_history(store: &Store, options: &Options) {
    let chunks = in_hexadecimal(std::mem::take(&mut store.damage.locked().chunks));
    if !chunks.is_empty() {
        record::record_damage(store.url(), options, |findings| add_chunks(findings, &chunks));
    }
}

fn in_hexadecimal(chunks: HashSet<ChunkId>) -> BTreeSet<String> {
    chunks.into_iter().map(|id| format!("{:032x}", u128::from_be_bytes(id))).collect()
}

fn add_chunks(findings: &mut Findings, chunks: &BTreeSet<String>) {
    let recorded = findings.chunks.get_or_insert_default();
    *recorded = recorded.union(chunks).take(RECORDED_CHUNKS_MAX).cloned().collect();
}

/// A damaged catalog may have lost the return of a deleted database, and must not hide it.
pub(super) fn keep_members(catalog: &mut Catalog, url: &str, options: &Options) -> Result<()> {
    let members = record::read(url, options)?.members;
    catalog.deleted_databases.retain(|name, _| !members.contains(&name.to_string()));
    Ok(())
}

/// The chunks that a request for a repair names.
pub(super) fn requested_chunks(request: &str) -> impl Iterator<Item = ChunkId> {
    request.lines().filter_map(|line| u128::from_str_radix(line, 16).ok()).map(u128::to_be_bytes)
}

/// What a state lacks if its reader has skipped damage.
pub(super) fn describe_gap(store: &Store) -> Option<String> {
    let since = match store.damage.locked().intact_until_ms? {
        0 => String::new(),
        time_ms => format!(". The states up to {} are intact", show_time(time_ms)),
    };
    Some(format!(
        "a part of the list of files at {} is lost, so some files may be missing or outdated{since}",
        store.url()
    ))
}
