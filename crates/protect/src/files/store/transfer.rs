//! Uploads the contents of files, with many requests in flight and a bounded amount of memory.

use super::reader::Store;
use super::writer::{Lease, Writer};
use crate::error::Result;
use crate::files::cut::{Read, Upload, Uploaded};
use crate::files::entry::{Chunk, Content, INLINE_BYTES_MAX, Pinned as _, divide, hash, ranges};
use crate::files::local::disk::Pin;
use highwater_parallel::Jobs;
use std::io;
use std::ops::Range;

/// The chunks that one transfer holds. Each is copied once more on its way.
const HELD_BYTES_MAX: u64 = 16 << 20;

/// Runs `work` for each item, which is paired with its size. After an error it starts no further one.
pub(crate) fn for_each<T: Send, R: Send>(
    store: &Store,
    items: Vec<(u64, T)>,
    work: impl Fn(T) -> Result<R> + Sync,
) -> Result<Vec<R>> {
    let requests = store.remote.stream().transport().file_requests_max;
    Jobs::sized(requests, HELD_BYTES_MAX, items).try_map(work)
}

/// An error of the outer result is the store's, and an inner one the file's.
pub(crate) fn upload(writer: &Writer, lease: &Lease, files: &[Upload<Pin>]) -> Result<Vec<io::Result<Uploaded>>> {
    let plans = Vec::from_iter(files.iter().map(plan));
    let parts = files.iter().zip(&plans).flat_map(|(file, plan)| plan.iter().map(move |part| (file, part)));
    let parts = parts.map(|(file, part)| (part.range.end - part.range.start, (file, part))).collect();
    let chunks = for_each(&writer.store, parts, |(file, part): (&Upload<Pin>, &Part)| {
        if let Some(chunk) = part.unchanged {
            let is_stored = writer.keep(lease, chunk.id);
            if is_stored {
                return Ok(Ok(chunk));
            }
        }
        match file.pin.read(part.range.clone()) {
            Ok(bytes) => writer.put_contents(lease, hash(&bytes), &bytes).map(Ok),
            Err(error) => Ok(Err(error)),
        }
    })?;
    let mut chunks = chunks.into_iter();
    let mut results = Vec::new();
    for (Upload { stat, pin, .. }, plan) in files.iter().zip(&plans) {
        let own = Vec::from_iter(chunks.by_ref().take(plan.len()));
        let content = if own.is_empty() {
            pin.read(0..stat.stamp.bytes).map(|bytes| Content::Inline(bytes.into()))
        } else {
            own.into_iter().collect::<io::Result<_>>().map(Content::Chunks)
        };
        if let Ok(content) = &content {
            assert_eq!(content.bytes(), stat.stamp.bytes, "an entry has every byte of its file");
        }
        results.push(content.map(|content| Uploaded { stat: *stat, content, is_torn: pin.was_rewritten(stat) }));
    }
    Ok(results)
}

struct Part {
    range: Range<u64>,
    /// The chunk, if it is known without a read.
    unchanged: Option<Chunk>,
}

fn plan(file: &Upload<Pin>) -> Vec<Part> {
    if file.stat.stamp.bytes <= INLINE_BYTES_MAX {
        return Vec::new();
    }
    let previous = file.previous.as_ref().map_or(&[][..], Content::chunks);
    let mut known = Vec::from_iter(ranges(previous).zip(previous));
    // A log that was emptied by its rotation may have grown past its old length.
    let is_same =
        |(range, chunk): &(Range<u64>, &Chunk)| file.pin.read(range.clone()).is_ok_and(|it| hash(&it) == chunk.hash);
    if file.read != Read::Ends || !known.first().into_iter().chain(known.last()).all(is_same) {
        known.clear();
    }
    let part = |(at, range): (usize, Range<u64>)| {
        let unchanged = known.get(at).filter(|(old, _)| *old == range).map(|(_, chunk)| **chunk);
        Part { range, unchanged }
    };
    divide(previous, file.stat.stamp.bytes).into_iter().enumerate().map(part).collect()
}
