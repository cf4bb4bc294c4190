//! Takes the catalog's snapshot, and deletes the history and the chunks that are outside the retention window.

use super::reader::{Replay, Store, is_damage};
use super::writer::{Lease, Writer, is_full};
use crate::error::Result;
use crate::files::catalog::Catalog;
use crate::files::format::{Image, Manifest, encode_image};
use highwater_base::Lock as _;
use highwater_base::planted::{Bug, active};
use highwater_client::snapshot::ChunkId;
use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

/// A start replays the cuts after the latest image. They may take this much for each chunk of that.
const REPLAY_BYTES: u64 = 4 << 20;
/// History outlives its window by at most this fraction.
const WINDOW_DIVISOR: u64 = 4;

/// `end` is that of the stream, and `first_cut_ms` the time of the cut after the oldest image.
pub(crate) fn is_due(
    manifest: &Manifest,
    end: u64,
    first_cut_ms: Option<u64>,
    window: Option<u64>,
    now_ms: u64,
) -> bool {
    let has_expired = first_cut_ms
        .zip(window)
        .is_some_and(|(cut_ms, window)| now_ms.saturating_sub(cut_ms) > window.saturating_add(window / WINDOW_DIVISOR));
    has_long_replay(&manifest.latest, end) || has_expired
}

fn has_long_replay(image: &Image, end: u64) -> bool {
    end.saturating_sub(image.offset) > REPLAY_BYTES * image.chunks.len().max(1) as u64
}

/// Compares what the writer relies on, and `others`, with what is stored. Returns the chunks that are lost.
pub(crate) fn audit(writer: &Writer, others: &HashSet<ChunkId>) -> Result<HashSet<ChunkId>> {
    let asked = Vec::from_iter(writer.stored.locked().union(others).copied());
    let found = &writer.store.find_chunks(&asked)? - &writer.corrupt.locked();
    let (present, lost): (HashSet<_>, HashSet<_>) = asked.into_iter().partition(|id| found.contains(id));
    // The caller has the files of lost chunks read again.
    writer.note_lost(&lost);
    writer.stored.locked().extend(present);
    Ok(lost)
}

/// A snapshot that is ready to be published. Cuts and uploads go on beside it.
pub(crate) struct Collection {
    manifest: Manifest,
    needed: HashSet<ChunkId>,
    /// `None` for a repair, during which no cut runs.
    replay: Option<Replay>,
    _images: Arc<Lease>,
    /// The chunks that the store has lost.
    pub lost: HashSet<ChunkId>,
}

/// The first half of a collection: the history before the retention window is folded into one image.
pub(crate) struct Folded {
    oldest: Image,
    needed: HashSet<ChunkId>,
    replay: Replay,
    lease: Arc<Lease>,
}

impl Folded {
    pub fn new(writer: &Writer, image: &Image, cutoff_ms: u64) -> Result<Self> {
        let lease = writer.lease();
        let store = |replay: &Replay| store_image(writer, &lease, &replay.catalog, replay.offset);
        let (oldest, replay, needed) = skip_expired(writer, image, cutoff_ms, store)?;
        Ok(Self { oldest, needed, replay, lease })
    }

    /// Reads the cuts inside the window, and stores the latest image.
    pub fn finish(self, writer: &Writer, now_ms: u64) -> Result<Collection> {
        let Self { oldest, mut needed, mut replay, lease } = self;
        add_later_cuts(writer, &mut replay, &mut needed)?;
        let latest = store_image(writer, &lease, &replay.catalog, replay.offset)?;
        assert!(replay.catalog.chunk_ids().all(|id| needed.contains(&id)), "no chunk of a current file is deleted");
        let manifest = Manifest { published_ms: now_ms, oldest, latest };
        Ok(Collection { manifest, lost: audit(writer, &needed)?, needed, replay: Some(replay), _images: lease })
    }
}

impl Collection {
    /// Keeps every state that the directory has had since `cutoff_ms`, or fails.
    pub fn prepare(writer: &Writer, cutoff_ms: u64, now_ms: u64) -> Result<Self> {
        let fold = || Folded::new(writer, &writer.store.manifest()?.oldest, cutoff_ms)?.finish(writer, now_ms);
        let prepared = fold().or_else(|error| {
            if !is_full(&error) {
                return Err(error);
            }
            // The images are chunks too, so a full stream could never lose its old ones.
            writer.is_room_reserved.store(true, SeqCst);
            Self::without_images(writer, cutoff_ms, now_ms)?.publish(writer)?;
            fold()
        });
        writer.is_room_reserved.store(prepared.as_ref().is_err_and(is_full), SeqCst);
        prepared
    }

    /// Drops only the chunks that no state since `cutoff_ms` needs. It stores none, and keeps the images and the cuts.
    fn without_images(writer: &Writer, cutoff_ms: u64, now_ms: u64) -> Result<Self> {
        let manifest = Manifest { published_ms: now_ms, ..writer.store.manifest()? };
        let ((), mut replay, mut needed) = skip_expired(writer, &manifest.oldest, cutoff_ms, |_| Ok(()))?;
        add_later_cuts(writer, &mut replay, &mut needed)?;
        // A publication lists only the chunks that the writer knows to be stored.
        needed.extend(manifest.oldest.chunks.iter().chain(&manifest.latest.chunks));
        Ok(Self { manifest, lost: audit(writer, &needed)?, needed, replay: Some(replay), _images: writer.lease() })
    }

    /// Makes `catalog` readable again, and keeps the history that is still intact for the rest of its window.
    ///
    /// No cut may run meanwhile, so that a stream that is growing cannot pass for a damaged one.
    pub fn repair(writer: &Writer, catalog: &Catalog, cutoff_ms: u64, now_ms: u64) -> Result<Self> {
        match Self::prepare(writer, cutoff_ms, now_ms) {
            Err(error) if is_damage(&error) => log!("warning: some earlier versions of files are lost: {error}"),
            result => return result,
        }
        let Manifest { mut oldest, mut latest, .. } = writer.store.manifest()?;
        let (lease, mut needed) = (writer.lease(), HashSet::from_iter(catalog.chunk_ids()));
        match add_chunks_from(writer, &writer.store, &latest, &mut needed) {
            Err(error) if is_damage(&error) => {
                latest = Image { claim: writer.current_claim(), ..store_image(writer, &lease, catalog, writer.end())? };
            }
            Err(error) => return Err(error),
            // The states after the damage need this image, so a later one can only follow once it is the oldest.
            Ok(()) if latest.time_ms < cutoff_ms || has_long_replay(&latest, writer.end()) => {
                return Folded::new(writer, &latest, cutoff_ms)?.finish(writer, now_ms);
            }
            Ok(()) => {}
        }
        // Without its manifest, nothing says where the retained cuts begin from.
        if writer.store.remote.head()?.is_some_and(|head| oldest.offset < head.retained.0) {
            oldest = latest.clone();
        }
        match add_chunks_from(writer, &writer.store.skipping_damage(), &oldest, &mut needed) {
            Err(error) if !is_damage(&error) => return Err(error),
            _ => {}
        }
        let manifest = Manifest { published_ms: now_ms, oldest, latest };
        Ok(Self { manifest, lost: audit(writer, &needed)?, needed, replay: None, _images: lease })
    }

    pub fn publish(self, writer: &Writer) -> Result<()> {
        let Self { manifest, mut needed, replay, _images, .. } = self;
        needed.extend(manifest.oldest.chunks.iter().chain(&manifest.latest.chunks));
        // The lost part of a catalog may have named chunks that are the only copy of a file.
        let may_sweep = replay.is_some();
        writer.publish(&manifest, writer.store.manifest_digest()?, || {
            if let Some(mut replay) = replay
                && !active(Bug::FilesCollectLateCuts)
            {
                add_later_cuts(writer, &mut replay, &mut needed)?;
            }
            Ok(needed)
        })?;
        if may_sweep {
            writer.store.remote.request(|| writer.store.snapshots().sweep_chunks())?;
        }
        Ok(())
    }
}

/// Replays the cuts before `cutoff_ms`, and calls `fold` with the state that they lead to. Returns its result, the
/// replay, and the chunks of the states from there up to the replay's.
fn skip_expired<T>(
    writer: &Writer,
    image: &Image,
    cutoff_ms: u64,
    fold: impl FnOnce(&Replay) -> Result<T>,
) -> Result<(T, Replay, HashSet<ChunkId>)> {
    let mut replay = writer.store.replay(image)?;
    let first_kept = loop {
        match replay.next_cut()? {
            Some(cut) if cut.stored_ms < cutoff_ms => replay.apply(&cut),
            other => break other,
        }
    };
    let folded = fold(&replay)?;
    let mut needed = HashSet::from_iter(replay.catalog.chunk_ids());
    if let Some(cut) = first_kept {
        needed.extend(cut.chunk_ids());
        replay.apply(&cut);
    }
    Ok((folded, replay, needed))
}

/// Adds the chunks of an image, and of every state from there on.
fn add_chunks_from(writer: &Writer, store: &Store, image: &Image, needed: &mut HashSet<ChunkId>) -> Result<()> {
    let mut replay = store.replay(image)?;
    needed.extend(replay.catalog.chunk_ids().chain(image.chunks.iter().copied()));
    add_later_cuts(writer, &mut replay, needed)
}

fn add_later_cuts(writer: &Writer, replay: &mut Replay, needed: &mut HashSet<ChunkId>) -> Result<()> {
    let acknowledged = writer.end();
    // Only a read that began after the acknowledgement can show that a cut is missing.
    replay.forget_end();
    while let Some(cut) = replay.next_cut()? {
        needed.extend(cut.chunk_ids());
        replay.apply(&cut);
    }
    // The loss of the last appends looks like the end, and must not take their chunks too.
    if replay.decoded < acknowledged { Err(writer.store.damaged("it has lost its last cuts")) } else { Ok(()) }
}

fn store_image(writer: &Writer, lease: &Lease, catalog: &Catalog, offset: u64) -> Result<Image> {
    let mut chunks = Vec::new();
    for part in encode_image(catalog) {
        let id = crate::files::entry::hash(&part);
        // An equal chunk of an earlier image may be the one that is damaged.
        writer.stored.locked().remove(&id);
        writer.put(lease, id, &part)?;
        chunks.push(id);
    }
    Ok(Image { offset, claim: catalog.claim, cuts: catalog.cuts, time_ms: catalog.time_ms, chunks })
}
