//! The states that the source has left behind: the checksums of its recent commits, and the hashes of the pages that
//! they replaced (`docs/formats/capture.md`).
//!
//! A file with such a checksum is an old copy. A file with such a page has lost a write, however intact it looks.

use crate::formats::meta::Checkpoint;
use crate::frontend::capture::context::Context;
use crate::local::engine::open::remove_if_exists;
use highwater_disk::{File, OpenMode};
use std::io;
use std::sync::Arc;

const HEADER: &[u8] = b"HWCAPVER\x01\x00";
const CURRENT: &str = "versions";
const PREVIOUS: &str = "versions.old";
/// The checksums that earlier releases recorded, without pages.
const CHECKSUMS: &str = "history";
/// The size at which the current file becomes the previous one. It holds about 130,000 commits of one page.
const GENERATION_BYTES: u64 = 4 << 20;
/// One commit can exceed a generation. This is room for 32 million pages.
const FILE_BYTES_MAX: u64 = 256 << 20;

/// One commit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Entry {
    pub lsn: u64,
    pub checksum: u64,
    /// The hashes of the pages that it replaced.
    pub replaced: Vec<u64>,
}

impl Entry {
    fn encode(&self, bytes: &mut Vec<u8>) {
        let start = bytes.len();
        bytes.extend(self.lsn.to_le_bytes());
        bytes.extend(self.checksum.to_le_bytes());
        bytes.extend((self.replaced.len() as u32).to_le_bytes());
        bytes.extend(self.replaced.iter().flat_map(|hash| hash.to_le_bytes()));
        bytes.extend(crc32c::crc32c(&bytes[start..]).to_le_bytes());
    }

    /// Returns the entry at the start of `bytes`, and what follows it.
    fn decode(bytes: &[u8]) -> Option<(Self, &[u8])> {
        let (lsn, rest) = bytes.split_first_chunk()?;
        let (checksum, rest) = rest.split_first_chunk()?;
        let (count, rest) = rest.split_first_chunk()?;
        let (hashes, rest) = rest.split_at_checked((u32::from_le_bytes(*count) as usize).checked_mul(8)?)?;
        let covered = &bytes[..bytes.len() - rest.len()];
        let rest = rest.strip_prefix(&crc32c::crc32c(covered).to_le_bytes())?;
        let replaced = hashes.as_chunks().0.iter().copied().map(u64::from_le_bytes).collect();
        Some((Self { lsn: u64::from_le_bytes(*lsn), checksum: u64::from_le_bytes(*checksum), replaced }, rest))
    }
}

/// The entries before the first invalid one, and where they end.
fn decode(bytes: &[u8]) -> (Vec<Entry>, usize) {
    let mut entries = Vec::new();
    let Some(mut rest) = bytes.strip_prefix(HEADER) else { return (entries, 0) };
    while let Some((entry, after)) = Entry::decode(rest) {
        entries.push(entry);
        rest = after;
    }
    (entries, bytes.len() - rest.len())
}

/// Encodes what is valid of a history file again. Public for its fuzz target.
#[must_use]
pub fn recode_history(bytes: &[u8]) -> Vec<u8> {
    let (entries, end) = decode(bytes);
    let mut encoded = if end == 0 { Vec::new() } else { HEADER.to_vec() };
    for entry in entries {
        entry.encode(&mut encoded);
    }
    encoded
}

/// A file that is missing or unreadable is empty, since the stream can replace it.
fn read(context: &Context, name: &str) -> Vec<u8> {
    let read = || -> io::Result<Vec<u8>> {
        let file = context.disk.open(&context.folder.join(name), OpenMode::Read)?;
        let mut bytes = vec![0; file.length()?.min(FILE_BYTES_MAX) as usize];
        file.read_exact_at(&mut bytes, 0)?;
        Ok(bytes)
    };
    read().unwrap_or_default()
}

/// Appends entries.
pub(crate) struct History {
    file: Arc<dyn File>,
    end: u64,
    unwritten: Vec<u8>,
    is_synced: bool,
}

impl History {
    pub fn open(context: &Context) -> io::Result<Self> {
        let (_, end) = decode(&read(context, CURRENT));
        let file = context.disk.open(&context.folder.join(CURRENT), OpenMode::Create)?;
        // Entries after a hole must not become valid again.
        file.set_length(end as u64)?;
        let unwritten = if end == 0 { HEADER.to_vec() } else { Vec::new() };
        Ok(Self { file, end: end as u64, unwritten, is_synced: false })
    }

    pub fn push(&mut self, mut entry: Entry) {
        // A page that did not exist.
        entry.replaced.retain(|hash| *hash != 0);
        entry.encode(&mut self.unwritten);
        self.is_synced = false;
    }

    /// After a failure, the next call writes the same entries again.
    pub fn write(&mut self) -> io::Result<()> {
        self.file.write_at(&self.unwritten, self.end)?;
        self.end += std::mem::take(&mut self.unwritten).len() as u64;
        Ok(())
    }

    /// Must precede a checkpoint of the mirror. Until then, recovery finds the same entries in the mirror's log.
    pub fn sync(&mut self, context: &Context) -> io::Result<()> {
        if self.is_synced {
            return Ok(());
        }
        self.write()?;
        self.file.sync_data()?;
        self.is_synced = true;
        if self.end < GENERATION_BYTES {
            return Ok(());
        }
        // A page may be forgotten only once a power loss cannot bring it back.
        context.disk.open(&context.source.database, OpenMode::Read)?.sync_data()?;
        context.disk.rename(&context.folder.join(CURRENT), &context.folder.join(PREVIOUS))?;
        *self = Self::open(context)?;
        remove_if_exists(&*context.disk, &context.folder.join(CHECKSUMS))?;
        context.disk.sync_directory(&context.folder)
    }
}

/// What is known about the commits up to one of the mirror's.
#[derive(Default)]
pub(crate) struct Past {
    /// The number and checksum of each commit. An earlier release's have the number 0.
    commits: Vec<(u64, u64)>,
    /// Sorted.
    pages: Vec<u64>,
    /// The source had that commit of the mirror.
    pub has_last: bool,
    /// No recent commit up to that one is missing.
    pub is_complete: bool,
}

impl Past {
    pub fn load(context: &Context, last: Checkpoint) -> Self {
        let previous = read(context, PREVIOUS);
        let (mut entries, end) = decode(&previous);
        entries.extend(decode(&read(context, CURRENT)).0);
        // Later entries are of commits that the mirror has lost. A source that has them is newer, not older.
        entries.retain(|entry| entry.lsn <= last.lsn);
        let has_last = entries.iter().any(|entry| (entry.lsn, entry.checksum) == (last.lsn, last.checksum));
        let mut past = Self { has_last, is_complete: has_last && end == previous.len(), ..Self::default() };
        if !past.is_complete {
            let checksums = read(context, CHECKSUMS);
            past.commits.extend(checksums.as_chunks().0.iter().map(|checksum| (0, u64::from_le_bytes(*checksum))));
        }
        past.add(entries);
        past
    }

    pub fn add(&mut self, entries: Vec<Entry>) {
        for entry in entries {
            self.commits.push((entry.lsn, entry.checksum));
            self.pages.extend(entry.replaced);
        }
        self.pages.sort_unstable();
    }

    /// The number of a commit with this checksum, or 0 if that is unknown.
    pub fn commit_with(&self, checksum: u64) -> Option<u64> {
        self.commits.iter().rfind(|(_, found)| *found == checksum).map(|(lsn, _)| *lsn)
    }

    pub fn checksum_of(&self, lsn: u64) -> Option<u64> {
        self.commits.iter().rfind(|(found, _)| *found == lsn && lsn > 0).map(|(_, checksum)| *checksum)
    }

    pub fn was_replaced(&self, page_hash: u64) -> bool {
        self.pages.binary_search(&page_hash).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frontend::capture::context::Options;
    use std::fs;

    fn entry(lsn: u64, pages: u64) -> Entry {
        Entry { lsn, checksum: 1_000 + lsn, replaced: (1..=pages).map(|page| lsn << 32 | page).collect() }
    }

    fn past(context: &Context, lsn: u64) -> Past {
        Past::load(context, Checkpoint { position: Default::default(), lsn, pages: 1, checksum: 1_000 + lsn })
    }

    fn recorded(folder: &tempfile::TempDir, entries: &[Entry]) -> Context {
        let context = Context::new(&folder.path().join("app.db"), Options::default());
        fs::create_dir(&context.folder).unwrap();
        fs::write(&context.source.database, "").unwrap();
        let mut history = History::open(&context).unwrap();
        for entry in entries {
            history.push(entry.clone());
            history.sync(&context).unwrap();
        }
        context
    }

    #[test]
    fn golden_file_is_complete_unless_a_byte_changes() {
        let folder = tempfile::tempdir().unwrap();
        let context = recorded(&folder, &[entry(1, 0), entry(2, 2)]);
        let written = fs::read(context.folder.join(CURRENT)).unwrap();
        let golden = concat!(env!("CARGO_MANIFEST_DIR"), "/golden/capture-versions-v1.bin");
        if std::env::var_os("HIGHWATER_WRITE_GOLDEN").is_some() && fs::metadata(golden).is_err() {
            fs::write(golden, &written).unwrap();
        }
        assert_eq!(fs::read(golden).unwrap(), written);
        assert!(past(&context, 2).is_complete && past(&context, 2).was_replaced(2 << 32 | 1));
        assert!(past(&context, 1).is_complete && past(&context, 1).commit_with(1_002).is_none());
        for at in 0..written.len() {
            let mut damaged = written.clone();
            damaged[at] ^= 1;
            fs::write(context.folder.join(CURRENT), damaged).unwrap();
            assert!(!past(&context, 2).is_complete, "byte {at}");
        }
    }

    #[test]
    fn two_generations_are_kept() {
        let folder = tempfile::tempdir().unwrap();
        let full = GENERATION_BYTES / 8;
        let context = recorded(&folder, &[entry(1, full), entry(2, full), entry(3, 1)]);
        let past = past(&context, 3);
        assert!(past.is_complete);
        assert_eq!([1, 2, 3].map(|lsn| past.was_replaced(lsn << 32 | 1)), [false, true, true]);
    }
}
