//! Replaces what the store has lost, as found by an audit or a command. It runs between cuts, so that none is confirmed on top of
//! the damage.

use super::host::OsHost;
use super::upkeep::{cutoff_ms, publish, window_if_full};
use crate::error::Result;
use crate::files::cut::Cutter;
use crate::files::damage::requested_chunks;
use crate::files::entry::CHUNK_BYTES_MAX;
use crate::files::local::folder::Request;
use crate::files::name::Name;
use crate::files::store::collection::Collection;
use crate::files::store::reader::is_damage;
use crate::files::store::transfer;
use crate::files::system::now_ms;
use crate::words::counted;
use highwater_base::Lock as _;
use highwater_client::snapshot::ChunkId;
use std::collections::HashSet;
use std::fs;
use std::sync::atomic::Ordering::SeqCst;

/// Carries out a command's request for a repair, if there is one.
pub(super) fn serve_request(cutter: &mut Cutter<OsHost>) -> Result<()> {
    let (shared, writer) = (cutter.host.shared.clone(), cutter.host.writer.clone());
    let file = Request::Repair.file(&shared.barrier.disk.root);
    let Ok(request) = fs::read(&file) else { return Ok(()) };
    shared.is_damaged.store(true, SeqCst);
    // The finding may be old, and an intact chunk must never be dropped.
    let suspects = requested_chunks(&String::from_utf8_lossy(&request)).map(|id| (CHUNK_BYTES_MAX, id)).collect();
    let corrupt = transfer::for_each(&writer.store, suspects, |id| {
        writer.persist(|| match writer.store.chunk(id) {
            Err(error) if is_damage(&error) => Ok(Some(id)),
            read => read.map(|_| None),
        })
    })?;
    let collecting = shared.collecting.locked();
    writer.corrupt.locked().extend(corrupt.into_iter().flatten());
    drop(collecting);
    run(cutter)?;
    shared.publish();
    // A request that has grown meanwhile is served again.
    if fs::read(&file).is_ok_and(|now| now == request) {
        drop(fs::remove_file(file));
    }
    Ok(())
}

/// Repairs the catalog, and has the next cut upload the files of lost chunks.
pub(super) fn run(cutter: &mut Cutter<OsHost>) -> Result<()> {
    let (shared, writer) = (cutter.host.shared.clone(), cutter.host.writer.clone());
    if shared.is_damaged.load(SeqCst) || writer.store.remote.stream().backend().is_some_and(|it| it.needs_repair()) {
        shared.is_damaged.store(true, SeqCst);
        let _collecting = shared.collecting.locked();
        // A repair may store this catalog as the image of the stream's end, so nothing is appended meanwhile.
        let mut announcement = shared.announcement.locked();
        announcement.count_in(&mut cutter.catalog);
        writer.persist(|| {
            let window = window_if_full(&shared).map_or(cutter.catalog.retention_ms, |window| window.0);
            let cutoff_ms = cutoff_ms(&writer, window);
            publish(&shared, &writer, Collection::repair(&writer, &cutter.catalog, cutoff_ms, now_ms())?)
        })?;
        shared.is_damaged.store(false, SeqCst);
    }
    let mut lost = shared.lost_chunks.locked();
    let new = std::mem::take(&mut lost.new);
    let names = files_with(cutter, &new);
    if !names.is_empty() {
        log!("warning: {} has lost parts of {}, which are uploaded again", shared.url, counted(names.len(), "file"));
        lost.unrepaired.extend(new);
    }
    for name in names {
        cutter.revisit(name);
    }
    Ok(())
}

/// After a cut, ends the verdict "damaged" if no file that is here needs a lost chunk any more.
pub(super) fn check(cutter: &Cutter<OsHost>) {
    let unrepaired = &mut cutter.host.shared.lost_chunks.locked().unrepaired;
    unrepaired.retain(|id| !cutter.host.writer.stored.locked().contains(id));
    if files_with(cutter, unrepaired).is_empty() {
        unrepaired.clear();
    }
}

/// The disk cannot repair an earlier version, or a path that is excluded.
fn files_with(cutter: &Cutter<OsHost>, chunks: &HashSet<ChunkId>) -> Vec<Name> {
    if chunks.is_empty() {
        return Vec::new();
    }
    let entries = cutter.catalog.entries.iter();
    let damaged = entries.filter(|(_, entry)| entry.content.chunks().iter().any(|chunk| chunks.contains(&chunk.id)));
    damaged.map(|(name, _)| name).filter(|name| cutter.known.paths().contains_key(name)).cloned().collect()
}
