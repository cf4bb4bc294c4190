//! Reads a file so that no torn read passes for a good one. Cuts and uploads in the background share this.
//!
//! Invariant 4: the first read precedes the instant at which the file's length is taken, and the second read follows
//! it. If their hashes are equal, the file had these contents at that instant.

use crate::error::Result;
use crate::files::entry::{
    CHUNK_BYTES_MAX, Chunk, Content, Hash, INLINE_BYTES_MAX, Pinned, Stat, divide, hash, ranges, shorten,
};
use crate::files::name::Name;
use highwater_base::planted::{Bug, active};
use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::ops::Range;

/// The list of a file's chunks must fit into one frame.
const FILE_BYTES_MAX: u64 = 256 << 30;
/// A file that has had no clean read for this long is busy.
pub(super) const CLEAN_READ_WAIT_MS: u64 = 1_000;
const HOT_CHUNKS_MAX: usize = 2;

/// What a read does to the outside. A method that returns a [`Result`] waits out an outage.
pub(crate) trait Reader {
    /// Keeps a file's contents although it is renamed or deleted.
    type Pin: Pinned;
    /// Holds copies of chunks until their upload, so that the second read runs at the disk's speed.
    type Spool: Default;

    fn now_ms(&self) -> u64;
    fn pin(&mut self, name: &Name) -> io::Result<(Stat, Self::Pin)>;
    fn read(&mut self, pin: &Self::Pin, range: Range<u64>) -> io::Result<Vec<u8>>;
    /// `None` if the spool is full.
    fn copy(&mut self, spool: &mut Self::Spool, bytes: Vec<u8>) -> Option<Self::Pin>;

    /// Stops the program until [`Self::resume`]. `false` without `--files-pause`.
    fn suspend(&mut self) -> bool;
    fn resume(&mut self);

    fn is_stored(&self, hash: Hash) -> bool;
    /// The results are in the same order. Their chunks are kept at least until the cut that names them ends.
    fn upload(&mut self, pieces: Vec<Piece<'_, Self::Pin>>) -> Result<Vec<io::Result<Vec<Chunk>>>>;
}

/// What the hashes of the stored version are good for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Reuse {
    Nothing,
    /// The file has grown, so they stand in for the first read.
    FirstRead,
    /// The same for a large log, of which the second read covers only the first, the last and the swept chunks.
    BothReads {
        swept: Range<usize>,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Check {
    /// The second read is still to come.
    Due,
    Passed,
    /// The chunk is in the middle of a large log.
    Skipped,
    /// The file is stored as torn.
    Waived,
}

struct Part<P> {
    range: Range<u64>,
    hash: Hash,
    check: Check,
    /// The latest first read of a hot chunk. Hashing it would lengthen the time in which a write tears it.
    latest: Option<Vec<u8>>,
    copy: Option<P>,
}

#[derive(Debug, thiserror::Error)]
#[error("it changed during every read")]
struct Torn {
    offset: u64,
}

/// Where a file's last reads were torn. Those chunks are read right before and right after the instant, so a store
/// that writes in one place, as into a preallocated log, has clean reads although it is busy.
#[derive(Default)]
pub(super) struct HotChunks(VecDeque<u64>);

impl HotChunks {
    pub fn note(&mut self, error: &io::Error) {
        if let Some(Torn { offset }) = error.get_ref().and_then(|cause| cause.downcast_ref())
            && !self.0.contains(offset)
        {
            self.0.push_front(*offset);
            self.0.truncate(HOT_CHUNKS_MAX);
        }
    }
}

/// A file after its first read.
pub(super) struct Reading<P> {
    pub stat: Stat,
    pin: P,
    parts: Vec<Part<P>>,
    /// Continues the hash of the last part, unless that is a stored chunk.
    tail: Option<Box<blake3::Hasher>>,
    is_followed: bool,
    /// Otherwise the upload is the second read, which suits a file that is written once.
    pub is_spooled: bool,
}

/// One chunk to store.
pub(crate) struct Piece<'a, P> {
    pin: &'a P,
    part: &'a Part<P>,
}

/// Whether the file changed while it was read.
pub(super) fn is_torn(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::ResourceBusy | ErrorKind::UnexpectedEof)
}

pub(super) fn check_size(stat: &Stat) -> io::Result<()> {
    if stat.stamp.bytes > FILE_BYTES_MAX {
        return Err(io::Error::other(format!("it is larger than {} GiB", FILE_BYTES_MAX >> 30)));
    }
    Ok(())
}

impl<P> Part<P> {
    fn new(range: Range<u64>, hash: Hash) -> Self {
        Self { range, hash, check: Check::Due, latest: None, copy: None }
    }

    fn bytes(&self) -> u64 {
        self.range.end - self.range.start
    }

    /// Returns the hash of bytes that were read again.
    fn compare(&self, bytes: &[u8]) -> io::Result<Hash> {
        let found = hash(bytes);
        if found == self.hash || self.check == Check::Waived || active(Bug::FilesSkipPin) {
            return Ok(found);
        }
        Err(self.torn())
    }

    fn torn(&self) -> io::Error {
        io::Error::new(ErrorKind::ResourceBusy, Torn { offset: self.range.start })
    }
}

impl<P: Pinned> Reading<P> {
    /// The first read.
    pub fn begin(
        reader: &mut impl Reader<Pin = P>,
        (stat, pin): (Stat, P),
        previous: &[Chunk],
        reuse: Reuse,
    ) -> io::Result<Self> {
        check_size(&stat)?;
        let mut unread = divide(previous, stat.stamp.bytes);
        let mut parts = Vec::new();
        if reuse != Reuse::Nothing && !pin.is_copy() {
            let stored = ranges(previous).zip(previous).zip(&unread).take_while(|((old, _), new)| old == *new);
            parts.extend(stored.map(|((range, chunk), _)| Part::new(range, chunk.hash)));
            unread.drain(..parts.len());
        }
        if let (Reuse::BothReads { swept }, [_, middle @ .., _]) = (reuse, &mut parts[..]) {
            for (_, part) in (1..).zip(middle).filter(|(position, _)| !swept.contains(position)) {
                part.check = Check::Skipped;
            }
        }
        let mut reading = Self { stat, pin, parts, tail: None, is_followed: false, is_spooled: false };
        for range in unread {
            reading.tail = None;
            reading.hash_up_to(reader, range.end)?;
        }
        Ok(reading)
    }

    pub fn is_copy(&self) -> bool {
        self.pin.is_copy()
    }

    /// Whether the length was taken after the first read, whose bytes may otherwise refer to a later end.
    pub fn has_final_length(&self) -> bool {
        self.is_copy() || self.is_followed
    }

    /// Whether the first read may still hold for the file as it is now.
    pub fn can_follow(&self, (stat, pin): &(Stat, P)) -> bool {
        let (before, now) = (self.stat.stamp, stat.stamp);
        !self.pin.is_copy() && !pin.is_copy() && now.inode == before.inode && now.bytes >= before.bytes
    }

    /// Adds what the file has gained to the first read. The second read finds any other change.
    pub fn follow(mut self, reader: &mut impl Reader<Pin = P>, (stat, pin): (Stat, P)) -> io::Result<Self> {
        check_size(&stat)?;
        (self.stat, self.pin, self.is_followed) = (stat, pin, true);
        self.hash_up_to(reader, stat.stamp.bytes)?;
        Ok(self)
    }

    fn hash_up_to(&mut self, reader: &mut impl Reader<Pin = P>, end: u64) -> io::Result<()> {
        loop {
            let at = self.parts.last().map_or(0, |last| last.range.end);
            if at == end {
                return Ok(());
            }
            let continued = self.parts.pop_if(|last| self.tail.is_some() && last.bytes() < CHUNK_BYTES_MAX);
            let (start, mut hasher) = match continued.zip(self.tail.take()) {
                Some((last, hasher)) => (last.range.start, hasher),
                None => (at, Box::default()),
            };
            let range = start..end.min(start + CHUNK_BYTES_MAX);
            hasher.update(&reader.read(&self.pin, at..range.end)?);
            self.parts.push(Part::new(range, shorten(hasher.finalize())));
            self.tail = Some(hasher);
        }
    }

    /// Repeats the first read of the hot chunks.
    pub fn refresh(&mut self, reader: &mut impl Reader<Pin = P>, hot: &HotChunks) -> io::Result<()> {
        for part in self.parts.iter_mut().filter(|part| hot.0.contains(&part.range.start)) {
            part.latest = Some(reader.read(&self.pin, part.range.clone())?);
        }
        // The length must hold after that read too.
        let end = self.stat.stamp.bytes;
        if !hot.0.is_empty() && reader.read(&self.pin, end..end + 1).is_ok() {
            self.parts.iter_mut().for_each(|part| part.latest = None);
        }
        Ok(())
    }

    pub fn has_hot_chunks(&self) -> bool {
        self.parts.iter().any(|part| part.latest.is_some())
    }

    /// The second read, except for the chunks that are left to the upload.
    pub fn check<R: Reader<Pin = P>>(&mut self, reader: &mut R, spool: &mut R::Spool) -> io::Result<()> {
        for part in &self.parts {
            if let Some(latest) = &part.latest
                && reader.read(&self.pin, part.range.clone())? != *latest
            {
                return Err(part.torn());
            }
        }
        for part in self.parts.iter_mut().filter(|part| part.check == Check::Due) {
            let bytes = if let Some(bytes) = part.latest.take() {
                part.hash = hash(&bytes);
                bytes
            } else if self.pin.is_copy() {
                part.check = Check::Passed;
                continue;
            } else if self.is_spooled || reader.is_stored(part.hash) {
                let bytes = reader.read(&self.pin, part.range.clone())?;
                part.hash = part.compare(&bytes)?;
                bytes
            } else {
                continue;
            };
            part.check = Check::Passed;
            part.copy = if reader.is_stored(part.hash) { None } else { reader.copy(spool, bytes) };
        }
        Ok(())
    }

    /// A later instant needs its own second read.
    pub fn forget_check(&mut self) {
        for part in self.parts.iter_mut().filter(|part| part.check == Check::Passed) {
            *part = Part::new(part.range.clone(), part.hash);
        }
    }

    /// Has the upload store whatever it reads.
    pub fn accept_torn(mut self) -> Self {
        for part in &mut self.parts {
            part.check = Check::Waived;
        }
        self
    }

    fn pieces(&self) -> impl Iterator<Item = Piece<'_, P>> {
        self.parts.iter().map(|part| Piece { pin: &self.pin, part })
    }

    fn is_inline(&self) -> bool {
        self.stat.stamp.bytes <= INLINE_BYTES_MAX
    }
}

impl<P: Pinned> Piece<'_, P> {
    pub fn bytes(&self) -> u64 {
        self.part.bytes()
    }

    /// The hash, if a stored chunk may be used without a further read.
    pub fn checked_hash(&self) -> Option<Hash> {
        matches!(self.part.check, Check::Passed | Check::Skipped).then_some(self.part.hash)
    }

    /// The hash and the bytes. It fails if they have changed since the first read.
    pub fn load(&self, read: impl FnOnce(&P, Range<u64>) -> io::Result<Vec<u8>>) -> io::Result<(Hash, Vec<u8>)> {
        let bytes = match &self.part.copy {
            Some(copy) => read(copy, 0..self.bytes())?,
            None => read(self.pin, self.part.range.clone())?,
        };
        Ok((self.part.compare(&bytes)?, bytes))
    }
}

/// Uploads the files together. An error of the outer result is the store's, and an inner one the file's.
pub(super) fn store<R: Reader>(reader: &mut R, files: &[Reading<R::Pin>]) -> Result<Vec<io::Result<Content>>> {
    // The program never stays stopped for the link.
    reader.resume();
    let pieces = files.iter().filter(|file| !file.is_inline()).flat_map(Reading::pieces);
    let mut chunks = reader.upload(pieces.collect())?.into_iter();
    let mut results = Vec::new();
    for file in files {
        let content = if file.is_inline() {
            let parts = file.pieces().map(|piece| Ok(piece.load(|pin, range| reader.read(pin, range))?.1));
            parts.collect::<io::Result<Vec<_>>>().map(|parts| Content::Inline(parts.concat().into()))
        } else {
            let own = Vec::from_iter(chunks.by_ref().take(file.parts.len()));
            own.into_iter()
                .collect::<io::Result<Vec<_>>>()
                .map(|parts| Content::Chunks(parts.into_iter().flatten().collect()))
        };
        if let Ok(content) = &content {
            assert_eq!(content.bytes(), file.stat.stamp.bytes, "an entry has every byte of its file");
        }
        results.push(content);
    }
    Ok(results)
}
