//! Downloads ranges with few requests, several at a time.

use super::bucket::Bucket;
use super::error::Error;
use super::manifest::{Files, Range, length};
use crate::api::offsite::History;
use bytes::Bytes;
use highwater_parallel::Jobs;
use highwater_store::mirror::Source;

/// Ranges of one pack share a request up to this size. Each worker holds one.
const REQUEST_BYTES_MAX: u64 = 4 << 20;
/// Unwanted bytes between two ranges that cost less than another request.
const GAP_BYTES_MAX: u64 = 64 << 10;

/// Receives the index of a range, and its verified bytes or why they are lost.
type TakeRange<'a> = &'a mut dyn FnMut(usize, Result<Bytes, Error>) -> Result<(), Error>;

/// Groups the indexes of ranges into requests.
fn requests(ranges: &[Range]) -> Vec<Vec<usize>> {
    let mut order = Vec::from_iter(0..ranges.len());
    order.sort_by_key(|index| (ranges[*index].pack, ranges[*index].offset));
    let mut requests = Vec::<Vec<usize>>::new();
    for index in order {
        let range = &ranges[index];
        let fits = |request: &[usize]| {
            let (first, last) = (&ranges[request[0]], &ranges[request[request.len() - 1]]);
            range.pack == first.pack
                && range.end() - u64::from(first.offset) <= REQUEST_BYTES_MAX
                && u64::from(range.offset) <= last.end() + GAP_BYTES_MAX
        };
        match requests.last_mut() {
            Some(request) if fits(request) => request.push(index),
            _ => requests.push(vec![index]),
        }
    }
    requests
}

impl Bucket {
    /// Passes each range to `take`, in any order.
    pub(super) fn download(&self, history: History, ranges: &[Range], take: TakeRange<'_>) -> Result<(), Error> {
        let requests = requests(ranges);
        let fetch = |request: &Vec<usize>| {
            self.read_ranges(history, &Vec::from_iter(request.iter().map(|index| ranges[*index])))
        };
        Jobs::new(self.workers, &requests).run(fetch, |position, read| {
            requests[position].iter().zip(read).try_for_each(|(index, bytes)| take(*index, bytes))
        })
    }

    /// The bytes of consecutive ranges, all of which must be intact.
    pub(super) fn read_file(&self, history: History, ranges: &[Range]) -> Result<Bytes, Error> {
        let mut chunks = vec![Bytes::new(); ranges.len()];
        self.download(history, ranges, &mut |index, bytes| {
            chunks[index] = bytes?;
            Ok(())
        })?;
        Ok(chunks.concat().into())
    }

    /// Downloads the index of the store in `folder`. `read` gets the store's files, and may read only that one.
    pub(super) fn with_index<T>(
        &self,
        history: History,
        files: &Files,
        folder: &str,
        read: impl FnOnce(&Source<'_>) -> T,
    ) -> Result<T, Error> {
        let own = || files.iter().filter_map(|(path, ranges)| Some((path.strip_prefix(folder)?, ranges)));
        let is_index = |name: &str| name.starts_with("index-") && !name.contains('.');
        let index =
            self.read_file(history, own().rfind(|(name, _)| is_index(name)).map_or(&[], |(_, ranges)| ranges))?;
        Ok(read(&Source {
            files: own().map(|(name, ranges)| (name.to_owned(), length(ranges))).collect(),
            read: &|_, offset, length| Ok(index.slice(offset as usize..(offset + length) as usize)),
        }))
    }
}
