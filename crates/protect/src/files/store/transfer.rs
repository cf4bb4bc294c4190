//! Uploads the contents of files, with many requests in flight and a bounded amount of memory.

use super::reader::Store;
use super::writer::{Lease, Writer};
use crate::error::Result;
use crate::files::cut::Piece;
use crate::files::entry::{Chunk, Pinned as _};
use crate::files::local::disk::Pin;
use highwater_parallel::Jobs;
use std::io;
use std::sync::atomic::Ordering::SeqCst;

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
pub(crate) fn upload(
    writer: &Writer,
    lease: &Lease,
    pieces: Vec<Piece<'_, Pin>>,
) -> Result<Vec<io::Result<Vec<Chunk>>>> {
    lease.begun_bytes.fetch_add(pieces.iter().map(Piece::bytes).sum(), SeqCst);
    let pieces = pieces.into_iter().map(|piece| (piece.bytes(), piece)).collect();
    for_each(&writer.store, pieces, |piece: Piece<'_, Pin>| {
        let chunks = upload_one(writer, lease, &piece);
        lease.bytes.fetch_add(piece.bytes(), SeqCst);
        chunks
    })
}

fn upload_one(writer: &Writer, lease: &Lease, piece: &Piece<'_, Pin>) -> Result<io::Result<Vec<Chunk>>> {
    if let Some(hash) = piece.checked_hash()
        && let Some(id) = writer.find(hash)
    {
        let is_kept = writer.keep(lease, id);
        if is_kept {
            return Ok(Ok(vec![Chunk { id, hash, bytes: piece.bytes() as u32 }]));
        }
    }
    match piece.load(Pin::read) {
        Ok((hash, bytes)) => writer.put_contents(lease, hash, &bytes).map(Ok),
        Err(error) => Ok(Err(error)),
    }
}
