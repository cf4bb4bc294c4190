//! Hashes and compresses a large database's first commit on several threads, because its program waits for that.

use crate::formats::record::{self, COMPRESSION_LEVEL, Encoder, Header, Sink, lock_page, page_hash};
use crate::formats::types::PageNumber;
use crate::sys::spawn::spawn;
use highwater_base::Millis;
use std::collections::VecDeque;
use std::io;
use std::sync::mpsc::{Receiver, Sender, channel};
use zstd::bulk::Compressor;

/// A smaller database does not pay for the threads.
const DATABASE_BYTES_MIN: u64 = 8 << 20;
/// The caller's reads and writes cannot feed more.
const WORKERS_MAX: usize = 4;
/// Each has up to 256 KiB of pages.
const CHUNKS_PER_WORKER: usize = 4;

#[derive(Default)]
struct Pages {
    numbers: Vec<PageNumber>,
    images: Vec<u8>,
}

struct Compressed {
    pages: Pages,
    frame: Vec<u8>,
    checksum: u64,
}

/// Its thread ends when it is dropped.
struct Worker {
    input: Sender<Pages>,
    output: Receiver<io::Result<Compressed>>,
}

impl Worker {
    fn start(page_size: u32) -> io::Result<Self> {
        let (input, chunks) = channel::<Pages>();
        let (done, output) = channel();
        let mut compressor = Compressor::new(COMPRESSION_LEVEL)?;
        spawn("highwater-compress", move || {
            for pages in chunks {
                let images = pages.numbers.iter().zip(pages.images.chunks_exact(page_size as usize));
                let checksum = images.fold(0, |checksum, (number, image)| checksum ^ page_hash(*number, image));
                let frame = compressor.compress(&pages.images);
                drop(done.send(frame.map(|frame| Compressed { pages, frame, checksum })));
            }
        })?;
        Ok(Self { input, output })
    }
}

/// As [`record::encode_image`], with the same bytes. Only the calling thread reads and writes.
pub(super) fn encode_image(
    lsn: u64,
    time: Option<Millis>,
    shape @ (page_size, pages): (u32, PageNumber),
    read: &mut dyn FnMut(PageNumber, &mut [u8]) -> io::Result<()>,
    sink: Sink<'_>,
) -> io::Result<u64> {
    let is_large = u64::from(page_size) * u64::from(pages) >= DATABASE_BYTES_MIN;
    let count = if is_large { std::thread::available_parallelism().map_or(1, usize::from).min(WORKERS_MAX) } else { 0 };
    let workers = Vec::from_iter((0..count).map_while(|_| Worker::start(page_size).ok()));
    if workers.is_empty() {
        return record::encode_image(lsn, time, shape, read, sink);
    }
    let header = Header::of_image(lsn, shape);
    let mut numbers = (1..=pages).filter(|number| *number != lock_page(page_size));
    // Returns `false` once no page is left.
    let mut feed = |worker: &Worker, mut chunk: Pages| -> io::Result<bool> {
        chunk.numbers = numbers.by_ref().take(header.chunk_pages()).collect();
        if chunk.numbers.is_empty() {
            return Ok(false);
        }
        chunk.images.resize(chunk.numbers.len() * page_size as usize, 0);
        for (number, image) in chunk.numbers.iter().zip(chunk.images.chunks_exact_mut(page_size as usize)) {
            read(*number, image)?;
        }
        worker.input.send(chunk).map_err(io::Error::other)?;
        Ok(true)
    };
    // The worker of each chunk that is being compressed, in the order of the pages.
    let mut busy = VecDeque::new();
    for worker in workers.iter().cycle().take(workers.len() * CHUNKS_PER_WORKER) {
        let is_fed = feed(worker, Pages::default())?;
        busy.extend(is_fed.then_some(worker));
    }
    let mut encoder = Encoder::take()?;
    encoder.begin_at(header, time);
    let mut checksum = 0;
    while let Some(worker) = busy.pop_front() {
        let chunk = worker.output.recv().map_err(io::Error::other)??;
        checksum ^= chunk.checksum;
        encoder.compressed_chunk(&chunk.pages.numbers, chunk.frame, sink)?;
        let is_fed = feed(worker, chunk.pages)?;
        busy.extend(is_fed.then_some(worker));
    }
    encoder.finish(checksum, sink)?;
    encoder.release();
    Ok(checksum)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_equals_that_of_one_thread() {
        for shape in [(512, 16_385), (4_096, 2_048), (4_096, 2_111), (65_536, 131)] {
            let [parallel, serial] = [encode_image, record::encode_image].map(|encode| {
                let mut read = |number: PageNumber, page: &mut [u8]| {
                    page.fill(number as u8);
                    Ok(())
                };
                let mut record = Vec::new();
                let checksum =
                    encode(1, Some(Millis(5)), shape, &mut read, &mut |bytes| io::Write::write_all(&mut record, bytes));
                (checksum.unwrap(), record)
            });
            assert!(parallel == serial, "{shape:?}");
        }
    }
}
