//! Decompresses a large record on a second thread, while the caller hashes and writes its pages.

use crate::formats::record::{Decoder, Event, RecordError};
use crate::formats::types::PageNumber;
use std::io;
use std::sync::mpsc::sync_channel;

/// Less input does not pay for a thread.
pub(super) const PIPELINED_BYTES_MIN: usize = 1 << 20;
/// Each has up to 256 KiB of pages.
const QUEUED_CHUNKS_MAX: usize = 4;

/// An event that does not borrow from its decoder.
enum Decoded {
    Pages(Vec<PageNumber>, Vec<u8>),
    Other(Event<'static>),
}

impl Decoded {
    fn of(event: Event<'_>) -> Self {
        match event {
            Event::Begin(header) => Self::Other(Event::Begin(header)),
            Event::Pages { numbers, images } => Self::Pages(numbers.to_vec(), images.to_vec()),
            Event::Commit { header, checksum, length } => Self::Other(Event::Commit { header, checksum, length }),
        }
    }
}

/// Consumes `input` up to the end of a record at most, and passes the events to `each` on this thread, in order. It
/// consumes nothing if no thread can be started.
pub(super) fn decode_record(
    decoder: &mut Decoder,
    input: &mut &[u8],
    mut each: impl FnMut(Result<Event<'_>, RecordError>) -> io::Result<()>,
) -> io::Result<()> {
    std::thread::scope(|scope| {
        let (sender, events) = sync_channel(QUEUED_CHUNKS_MAX);
        let decode = move || {
            while let Some(event) = decoder.next(input).transpose() {
                let is_last = matches!(event, Ok(Event::Commit { .. }) | Err(_));
                let sent = sender.send(event.map(Decoded::of));
                if sent.is_err() || is_last {
                    return;
                }
            }
        };
        drop(std::thread::Builder::new().spawn_scoped(scope, decode));
        for event in events {
            match event {
                Ok(Decoded::Pages(numbers, images)) => each(Ok(Event::Pages { numbers: &numbers, images: &images }))?,
                Ok(Decoded::Other(event)) => each(Ok(event))?,
                Err(error) => each(Err(error))?,
            }
        }
        Ok(())
    })
}
