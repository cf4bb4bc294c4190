//! The file that holds an account's indexes as of one commit. See `docs/formats/pds-directory.md`.
//!
//! It is a cache of the account's blocks, local to one node. Its tables are sorted pairs of integers in checksummed
//! pages, so a lookup reads one page, and the small *directory* that has the first keys of that page and its neighbors.

use crate::error::ReadError;
use crate::layout::{decode_framed, encode_framed};
use bytes::Bytes;
use highwater_base::codec::{DecodeError, Reader};
use highwater_disk::{Disk, OpenMode};
use highwater_repo::Cid;
use highwater_repo::cid::CID_BYTES;
use highwater_repo::mst::TreeError;
use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

const MAGIC: [u8; 8] = *b"HWPDSIDX";
const VERSION: u16 = 2;
const LENGTH_BYTES: usize = 4;
/// Enough for a billion entries. A corrupt length cannot cause a larger allocation.
const HEADER_BYTES_MAX: usize = 1 << 20;
const CHECKSUM_BYTES: usize = 4;
const ENTRY_BYTES: usize = 16;
/// About one disk page.
const PAGE_ENTRIES: usize = 256;
pub(crate) const PAGE_BYTES: usize = CHECKSUM_BYTES + PAGE_ENTRIES * ENTRY_BYTES;
const KEY_BYTES: usize = 8;
/// Every cold request reads the header, which has one key for each directory.
const DIRECTORY_PAGES: usize = 32;
const DIRECTORY_BYTES: usize = CHECKSUM_BYTES + DIRECTORY_PAGES * KEY_BYTES;

/// Why a query of the indexes failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum IndexError {
    /// The index file is unusable, or was replaced. The repository itself is intact.
    #[error(transparent)]
    File(#[from] io::Error),
    #[error(transparent)]
    Tree(#[from] TreeError),
    #[error(transparent)]
    Read(#[from] ReadError),
}

/// A key and its value.
pub(crate) type Entry = (u64, u64);

/// The tables, in the file's order.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Table {
    /// Each stored block's short hash and location.
    Blocks,
    /// Each stored commit's revision and location.
    Commits,
    /// The short hash of each node and record in the tree, and how often the tree refers to it.
    References,
    /// The hash of a collection and subject, and a record key.
    Backlinks,
}

const TABLES: usize = 4;

/// The state of the account that a file describes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Coverage {
    /// The indexed offsets of the account's object.
    pub range: Range<u64>,
    /// The checksum of the last bytes of that range.
    pub end_checksum: u32,
    pub commit: Cid,
    /// The root of the commit's tree.
    pub root: Cid,
    pub records: u64,
}

#[derive(Debug, Default)]
struct Pages {
    /// The file position of the first page.
    position: u64,
    entries: u64,
    directories: Vec<Directory>,
}

#[derive(Debug)]
struct Directory {
    first_key: u64,
    /// The first key of each of its pages, once they are read.
    keys: OnceLock<Vec<u64>>,
}

impl Pages {
    fn count(&self) -> usize {
        (self.entries as usize).div_ceil(PAGE_ENTRIES)
    }

    fn directories_position(&self) -> u64 {
        self.position + self.entries * ENTRY_BYTES as u64 + (self.count() * CHECKSUM_BYTES) as u64
    }

    fn end(&self) -> u64 {
        self.directories_position() + (self.count() * KEY_BYTES + self.directories.len() * CHECKSUM_BYTES) as u64
    }
}

/// An index file whose header is loaded. It keeps no descriptor open, because thousands may be loaded.
pub(crate) struct IndexFile {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    pub coverage: Coverage,
    tables: [Pages; TABLES],
    header_checksum: u32,
}

impl std::fmt::Debug for IndexFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("IndexFile").field("coverage", &self.coverage).finish_non_exhaustive()
    }
}

fn invalid(error: DecodeError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

fn header_checksum(header: &[u8]) -> u32 {
    header.last_chunk().map_or(0, |checksum| u32::from_le_bytes(*checksum))
}

/// Covers the header and the position too, so that a page of a newer file under the same name is never accepted.
fn page_checksum(header_checksum: u32, position: u64, entries: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let seed = crc32c::crc32c_append(header_checksum, &position.to_le_bytes());
    crc32c::crc32c_append(seed, entries).to_le_bytes()
}

/// Encodes a file. Each table must be sorted.
pub(crate) fn encode(coverage: &Coverage, tables: [Vec<Entry>; TABLES]) -> Vec<u8> {
    let header = encode_framed(MAGIC, VERSION, |out| {
        out.u64(coverage.range.start).u64(coverage.range.end).u32(coverage.end_checksum);
        out.raw(&coverage.commit.to_bytes()).raw(&coverage.root.to_bytes()).u64(coverage.records);
        for table in &tables {
            out.u64(table.len() as u64);
            for (key, _) in table.iter().step_by(PAGE_ENTRIES * DIRECTORY_PAGES) {
                out.u64(*key);
            }
        }
    });
    let mut file = [&(header.len() as u32).to_le_bytes()[..], &header].concat();
    for table in tables {
        for page in table.chunks(PAGE_ENTRIES) {
            let position = file.len();
            for (key, value) in page {
                file.extend_from_slice(&key.to_le_bytes());
                file.extend_from_slice(&value.to_le_bytes());
            }
            file.extend(page_checksum(header_checksum(&header), position as u64, &file[position..]));
        }
        for covered in table.chunks(PAGE_ENTRIES * DIRECTORY_PAGES) {
            let position = file.len();
            for (key, _) in covered.iter().step_by(PAGE_ENTRIES) {
                file.extend_from_slice(&key.to_le_bytes());
            }
            file.extend(page_checksum(header_checksum(&header), position as u64, &file[position..]));
        }
    }
    file
}

fn decode_header(header: &Bytes) -> Result<(Coverage, [Pages; TABLES]), DecodeError> {
    let cid = |input: &mut Reader| Cid::from_bytes(&input.raw(CID_BYTES)?).map_err(|_| DecodeError::Invalid("CID"));
    let mut input = decode_framed(header, MAGIC, VERSION)?;
    let coverage = Coverage {
        range: input.u64()?..input.u64()?,
        end_checksum: input.u32()?,
        commit: cid(&mut input)?,
        root: cid(&mut input)?,
        records: input.u64()?,
    };
    let mut tables = <[Pages; TABLES]>::default();
    let mut position = (LENGTH_BYTES + header.len()) as u64;
    for table in &mut tables {
        let entries = input.u64()?;
        let mut directories = Vec::new();
        for _ in 0..entries.div_ceil((PAGE_ENTRIES * DIRECTORY_PAGES) as u64) {
            directories.push(Directory { first_key: input.u64()?, keys: OnceLock::new() });
        }
        *table = Pages { position, entries, directories };
        position = table.end();
    }
    input.finish()?;
    Ok((coverage, tables))
}

/// For fuzzing: whether these are the fields of a valid header.
#[doc(hidden)]
#[must_use]
pub fn is_index_header(fields: &[u8]) -> bool {
    let header = encode_framed(MAGIC, VERSION, |out| {
        out.raw(fields);
    });
    decode_header(&header.into()).is_ok()
}

impl IndexFile {
    pub fn open(disk: &Arc<dyn Disk>, path: PathBuf) -> io::Result<Self> {
        let file = disk.open(&path, OpenMode::Read)?;
        let mut length = [0; LENGTH_BYTES];
        file.read_exact_at(&mut length, 0)?;
        let mut header = vec![0; HEADER_BYTES_MAX.min(u32::from_le_bytes(length) as usize)];
        file.read_exact_at(&mut header, LENGTH_BYTES as u64)?;
        let header_checksum = header_checksum(&header);
        let (coverage, tables) = decode_header(&header.into()).map_err(invalid)?;
        Ok(Self { disk: Arc::clone(disk), path, coverage, tables, header_checksum })
    }

    pub fn entries(&self, table: Table) -> u64 {
        self.tables[table as usize].entries
    }

    pub fn pages(&self, table: Table) -> usize {
        self.tables[table as usize].count()
    }

    /// The page of the last entry at or below `key`, or else the first page.
    pub fn page_of(&self, table: Table, key: u64) -> io::Result<usize> {
        let table = &self.tables[table as usize];
        let number = table.directories.partition_point(|directory| directory.first_key <= key).saturating_sub(1);
        let Some(directory) = table.directories.get(number) else { return Ok(0) };
        let keys = if let Some(keys) = directory.keys.get() {
            keys
        } else {
            let keys = self.read_directory(table, number)?;
            directory.keys.get_or_init(|| keys)
        };
        Ok(number * DIRECTORY_PAGES + keys.partition_point(|first| *first <= key).saturating_sub(1))
    }

    fn read_directory(&self, table: &Pages, number: usize) -> io::Result<Vec<u64>> {
        let position = table.directories_position() + (number * DIRECTORY_BYTES) as u64;
        let mut bytes = vec![0; DIRECTORY_BYTES.min((table.end() - position) as usize)];
        self.disk.open(&self.path, OpenMode::Read)?.read_exact_at(&mut bytes, position)?;
        Ok(self.verify(&bytes, position)?.as_chunks().0.iter().copied().map(u64::from_le_bytes).collect())
    }

    /// A page or a directory without its checksum.
    fn verify<'a>(&self, bytes: &'a [u8], position: u64) -> io::Result<&'a [u8]> {
        match bytes.split_last_chunk::<CHECKSUM_BYTES>() {
            Some((body, checksum)) if *checksum == page_checksum(self.header_checksum, position, body) => Ok(body),
            _ => Err(invalid(DecodeError::Invalid("page checksum"))),
        }
    }

    /// The entries of these pages, as far as they exist.
    pub fn read(&self, table: Table, pages: Range<usize>) -> io::Result<Vec<Entry>> {
        let table = &self.tables[table as usize];
        let file = self.disk.open(&self.path, OpenMode::Read)?;
        let mut entries = Vec::new();
        let mut buffer = [0; PAGE_BYTES];
        for number in pages.start..pages.end.min(table.count()) {
            let position = table.position + (number * PAGE_BYTES) as u64;
            let length = PAGE_ENTRIES.min(table.entries as usize - number * PAGE_ENTRIES) * ENTRY_BYTES;
            let page = &mut buffer[..length + CHECKSUM_BYTES];
            file.read_exact_at(page, position)?;
            let pairs = self.verify(page, position)?.as_chunks::<8>().0.as_chunks::<2>().0;
            entries.extend(pairs.iter().map(|[key, value]| (u64::from_le_bytes(*key), u64::from_le_bytes(*value))));
        }
        Ok(entries)
    }

    pub fn read_all(&self, table: Table) -> io::Result<Vec<Entry>> {
        self.read(table, 0..self.pages(table))
    }

    /// The values of a key.
    pub fn get(&self, table: Table, key: u64) -> io::Result<Vec<u64>> {
        let first = key.checked_sub(1).map_or(Ok(0), |below| self.page_of(table, below))?;
        let entries = self.read(table, first..self.page_of(table, key)? + 1)?;
        Ok(entries.into_iter().filter(|(found, _)| *found == key).map(|(_, value)| value).collect())
    }

    /// Approximate memory use.
    pub fn bytes(&self) -> u64 {
        self.tables.iter().map(|table| (table.count() * KEY_BYTES) as u64).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use highwater_repo::Codec;

    const GOLDEN: &[u8] = include_bytes!("../golden/index-2.bin");

    fn open(bytes: &[u8]) -> io::Result<IndexFile> {
        let disk: Arc<dyn Disk> = Arc::new(highwater_disk::SimDisk::new(1));
        disk.create_directory("/indexes".as_ref())?;
        crate::files::replace(&*disk, "/indexes/1".as_ref(), bytes)?;
        IndexFile::open(&disk, "/indexes/1".into())
    }

    #[test]
    fn golden_file_decodes() {
        let [commit, root] = [b"c", b"r"].map(|block| Cid::of(Codec::DagCbor, block));
        let coverage = Coverage { range: 1..2, end_checksum: 3, commit, root, records: 4 };
        let backlinks = (0..300).map(|n| (n / 100, n)).collect();
        assert_eq!(encode(&coverage, [vec![(5, 6)], vec![], vec![(7, 8)], backlinks]), GOLDEN);
        let file = open(GOLDEN).unwrap();
        assert_eq!(file.coverage, coverage);
        assert_eq!(file.get(Table::Backlinks, 2).unwrap(), Vec::from_iter(200..300), "a key may span pages");
        assert!(file.get(Table::Commits, 5).unwrap().is_empty());
    }

    #[test]
    fn version_1_is_refused_and_so_rebuilt() {
        assert!(open(include_bytes!("../golden/index-1.bin")).is_err());
    }

    #[test]
    fn keys_are_found_across_directories_behind_a_small_header() {
        let covered = (PAGE_ENTRIES * DIRECTORY_PAGES) as u64;
        for count in [2 * covered, 2 * covered + 1, 3 * covered + 700] {
            let entries = Vec::from_iter((0..count).map(|n| (n / 3, n)));
            let bytes = encode(&open(GOLDEN).unwrap().coverage, [entries.clone(), vec![], vec![], entries]);
            assert!(u32::from_le_bytes(*bytes.first_chunk().unwrap()) < 256);
            let file = open(&bytes).unwrap();
            for key in (0..count + 300).step_by(PAGE_ENTRIES / 2).map(|n| n / 3) {
                assert_eq!(file.get(Table::Backlinks, key).unwrap(), Vec::from_iter(3 * key..count.min(3 * key + 3)));
            }
        }
    }

    #[test]
    fn any_changed_byte_is_detected() {
        for at in 0..GOLDEN.len() {
            let mut bytes = GOLDEN.to_vec();
            bytes[at] ^= 2;
            let tables = [Table::Blocks, Table::References, Table::Backlinks];
            assert!(
                !open(&bytes).is_ok_and(|file| tables
                    .iter()
                    .all(|table| file.read_all(*table).is_ok() && file.page_of(*table, 0).is_ok())),
                "{at}"
            );
        }
    }
}
