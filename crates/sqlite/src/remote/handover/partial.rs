//! Keeps the downloaded part of an incomplete commit in the file `incoming`, so that no byte is downloaded twice.
//!
//! Its range is in shared memory, and so ends with the last process. Its users hold the database's write lock.

use crate::local::engine::Engine;
use crate::local::engine::open::remove_if_exists;
use crate::local::shared::Word;
use bytes::Bytes;
use highwater_base::Offset;
use highwater_disk::OpenMode;
use std::io;
use std::ops::Range;

/// The stream bytes that are kept.
pub(super) fn range(engine: &Engine) -> Range<Offset> {
    Offset(engine.shared.get(Word::IncomingStart))..Offset(engine.shared.get(Word::IncomingEnd))
}

/// `None` if the bytes at `at` are not kept, or cannot be read.
pub(super) fn read(engine: &Engine, at: Offset, bytes_max: u64) -> Option<Bytes> {
    let kept = Some(range(engine)).filter(|kept| kept.contains(&at))?;
    let mut bytes = vec![0; kept.end.since(at).min(bytes_max) as usize];
    let file = engine.disk().open(&engine.layout().incoming(), OpenMode::Read).ok()?;
    file.read_exact_at(&mut bytes, at.since(kept.start)).ok()?;
    Some(bytes.into())
}

/// Takes the stream's bytes from `start` on, of which the next round needs those from `needed` on.
pub(super) fn keep(engine: &Engine, needed: Offset, start: Offset, bytes: &[u8]) -> io::Result<()> {
    let end = Offset(start.0 + bytes.len() as u64);
    let first = needed.max(start);
    let mut kept = range(engine);
    if !kept.is_empty() && (needed >= kept.end || start > kept.end) {
        engine.shared.set(Word::IncomingEnd, 0);
        remove_if_exists(engine.disk(), &engine.layout().incoming())?;
        kept = first..first;
    } else if kept.is_empty() {
        kept = first..first;
    }
    if end <= kept.end {
        return Ok(());
    }
    assert!(start <= kept.end, "the kept bytes have no gap");
    let file = engine.disk().open(&engine.layout().incoming(), OpenMode::Create)?;
    file.write_at(&bytes[kept.end.since(start) as usize..], kept.end.since(kept.start))?;
    engine.shared.set(Word::IncomingStart, kept.start.0);
    engine.shared.set(Word::IncomingEnd, end.0);
    Ok(())
}
