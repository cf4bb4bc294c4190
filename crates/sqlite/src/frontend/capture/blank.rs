//! Recognizes a stream whose last commit stands for an empty file.

use super::context::{Context, Options, Result};
use super::mirror::{self, divergence::stored_checksum};
use super::stream_end::StreamEnd;
use crate::formats::record::{encode_image, is_page_size};
use crate::local::bind::fresh::empty_page;
use crate::remote::replicator::connect::RemoteStream;
use std::path::Path;
use std::time::Instant;

/// The end of the stream at `url`, if that stands for an empty file, and the mirror of `file` has nothing beyond it.
/// # Errors
/// The stream or the mirror cannot be read.
pub fn find_blank_end(file: &Path, url: &str, options: Options) -> Result<Option<StreamEnd>> {
    let context = Context::new(file, options);
    let remote = RemoteStream::new(url, context.client())?.until(Instant::now().checked_add(context.options.timeout));
    let Some(head) = remote.find()?.map(|found| found.head) else { return Ok(None) };
    let Some(checksum) = stored_checksum(&remote, head.incarnation, head.next)?.filter(|it| is_blank(*it)) else {
        return Ok(None);
    };
    let (incarnation, offset) = (head.incarnation.get(), head.next.0);
    let end = StreamEnd { incarnation, offset, checksum, recorded_ms: 0, by_rollback: false };
    if !context.has_mirror()? {
        return Ok(Some(end));
    }
    let _lock = context.lock()?;
    let meta = mirror::recover(&context)?;
    let is_sent = meta.acknowledged_lsn == meta.checkpoint.lsn;
    Ok((is_sent && end.covers(&StreamEnd::of(&meta, meta.checkpoint.checksum))).then_some(end))
}

fn is_blank(checksum: u64) -> bool {
    let mut page_sizes = (0..u32::BITS).map(|shift| 1 << shift).filter(|size| is_page_size(*size));
    page_sizes.any(|size| {
        let mut read = |_, page: &mut [u8]| {
            page.copy_from_slice(&empty_page(size, 0));
            Ok(())
        };
        encode_image(1, None, (size, 1), &mut read, &mut |_| Ok(())).is_ok_and(|blank| blank == checksum)
    })
}
