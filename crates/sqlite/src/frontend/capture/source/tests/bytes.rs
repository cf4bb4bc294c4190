//! SQLite's files as the simulated program writes and recovers them, without the reader's own parsers.

use crate::formats::wal_format::{Chain, Checksum, Frame, VERSION};
use highwater_base::Random as _;
use highwater_base::random::SplitMix;
use std::collections::BTreeSet;

pub const PAGE: usize = 512;
pub const FRAME: usize = PAGE + 24;
pub const JOURNAL_MAGIC: [u8; 8] = [0xd9, 0xd5, 0x05, 0xf9, 0x20, 0xa1, 0x63, 0xd7];
const TRUNK: u32 = 2;

pub fn word(bytes: &[u8], at: usize) -> u32 {
    u32::from_be_bytes(bytes[at..at + 4].try_into().unwrap())
}

pub fn words(values: &[u32]) -> Vec<u8> {
    values.iter().flat_map(|value| value.to_be_bytes()).collect()
}

pub fn write(file: &mut Vec<u8>, at: usize, bytes: &[u8]) {
    file.resize(file.len().max(at + bytes.len()), 0);
    file[at..][..bytes.len()].copy_from_slice(bytes);
}

pub fn offset(page: u32) -> usize {
    (page as usize - 1) * PAGE
}

/// Page 2 is the free list's only trunk, and each later page holds a random number.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct Database(pub Vec<u8>);

impl Database {
    pub fn new(is_wal: bool, random: &mut SplitMix) -> Self {
        let mode = 1 + u8::from(is_wal);
        let mut database = Self([&b"SQLite format 3\0"[..], &[2, 0, mode, mode]].concat());
        for page in 3..=8 {
            database.fill(page, random);
        }
        write(&mut database.0, 28, &words(&[8, TRUNK]));
        // Auto-vacuum.
        write(&mut database.0, 52, &words(&[3]));
        database
    }

    pub fn pages(&self) -> u32 {
        (self.0.len() / PAGE) as u32
    }

    pub fn page(&self, number: u32) -> &[u8] {
        &self.0[offset(number)..][..PAGE]
    }

    fn fill(&mut self, page: u32, random: &mut SplitMix) {
        write(&mut self.0, offset(page), &(random.next_u64() | 1).to_le_bytes().repeat(PAGE / 8));
    }

    pub fn free_pages(&self) -> Vec<u32> {
        let trunk = self.page(TRUNK);
        (0..word(trunk, 4) as usize).map(|leaf| word(trunk, 8 + 4 * leaf)).collect()
    }

    /// Without what its free pages hold.
    pub fn contents(mut self) -> Self {
        for page in self.free_pages() {
            write(&mut self.0, offset(page), &[0; PAGE]);
        }
        self
    }

    /// The database after a random transaction, and the pages that this writes.
    pub fn changed(&self, counts: bool, random: &mut SplitMix) -> (Self, BTreeSet<u32>) {
        let (mut next, mut free) = (self.clone(), self.free_pages());
        let page = 4 + random.below(u64::from(self.pages()) - 3) as u32;
        let mut written = if free.contains(&page) { 3 } else { page };
        match random.below(8) {
            0 if self.pages() < 14 => next.fill(self.pages() + 1, random),
            1 if self.pages() > 6 => {
                next.0.truncate(offset(self.pages()));
                free.retain(|page| *page != self.pages());
                written = 3;
            }
            2 | 3 if written == page => free.push(std::mem::replace(&mut written, 3)),
            4 | 5 => written = free.pop().unwrap_or(written),
            _ => {}
        }
        next.fill(written, random);
        let counter = word(&self.0, 24) + u32::from(counts);
        let header = words(&[counter, next.pages()]);
        write(&mut next.0, 24, &header);
        write(&mut next.0, 92, &words(&[counter]));
        write(&mut next.0, offset(TRUNK) + 4, &[words(&[free.len() as u32]), words(&free)].concat());
        let pages = (1..=next.pages()).filter(|it| *it > self.pages() || self.page(*it) != next.page(*it)).collect();
        (next, pages)
    }

    /// What a connection finds in these files, if it uses at most `frames` frames.
    pub fn recover(file: &[u8], wal: &[u8], journal: &[u8], frames: u32) -> Self {
        let mut bytes = file.to_vec();
        for (page, image) in journal_records(journal) {
            write(&mut bytes, offset(page), image);
        }
        let end = committed_end(wal).map_or(0, |end| end.frames.min(frames));
        for frame in wal.get(32..).unwrap_or_default().chunks(FRAME).take(end as usize) {
            write(&mut bytes, offset(word(frame, 0)), &frame[24..]);
        }
        bytes.resize(word(&bytes, 28) as usize * PAGE, 0);
        Self(bytes)
    }
}

pub fn journal_record(nonce: u32, number: u32, page: &[u8]) -> Vec<u8> {
    let checksum = nonce.wrapping_add(u32::from(page[PAGE - 200]) + u32::from(page[PAGE - 400]));
    [&words(&[number]), page, &words(&[checksum])].concat()
}

pub fn journal_records(journal: &[u8]) -> Vec<(u32, &[u8])> {
    if !journal.starts_with(&JOURNAL_MAGIC) {
        return Vec::new();
    }
    let records = journal[PAGE..].as_chunks::<{ PAGE + 8 }>().0.iter().take(word(journal, 8) as usize);
    let valid = records.take_while(|&it| it[..] == journal_record(word(journal, 12), word(it, 0), &it[4..][..PAGE]));
    valid.map(|record| (word(record, 0), &record[4..][..PAGE])).collect()
}

pub fn wal_header(salt: [u8; 8]) -> (Vec<u8>, Chain) {
    let header = [&words(&[0x377f_0682, VERSION, PAGE as u32, 0])[..], &salt].concat();
    let checksum = Checksum::default().update(&header, false);
    let start = Chain { page_size: PAGE as u32, big_endian: false, salt, checksum, frames: 0 };
    ([header, words(&checksum.0)].concat(), start)
}

pub fn committed_end(wal: &[u8]) -> Option<Chain> {
    let (_, mut at) = wal_header(wal.get(16..24)?.try_into().unwrap());
    let mut end = at;
    for frame in wal[32..].as_chunks::<FRAME>().0 {
        let pages_after = word(frame, 4);
        if at.advance(Frame { page: word(frame, 0), pages_after }, &frame[24..]) != frame[..24] {
            break;
        }
        if pages_after > 0 {
            end = at;
        }
    }
    Some(end)
}

#[derive(Debug, Clone, Copy)]
pub struct WalIndex {
    pub end: Chain,
    pub commits: u32,
    pub backfilled: u32,
    pub attempted: u32,
}

impl WalIndex {
    pub fn recovered(wal: &[u8]) -> Self {
        let end = committed_end(wal).unwrap_or(wal_header([0; 8]).1);
        Self { end, commits: 0, backfilled: 0, attempted: end.frames }
    }

    pub fn reset(self, random: &mut SplitMix) -> Self {
        let salt = words(&[word(&self.end.salt, 0).wrapping_add(1), random.next_u64() as u32]);
        Self { end: wal_header(salt.try_into().unwrap()).1, backfilled: 0, attempted: 0, ..self }
    }

    pub fn encode(self) -> Vec<u8> {
        let native = |values: &[u32]| Vec::from_iter(values.iter().flat_map(|value| value.to_ne_bytes()));
        let Chain { frames, checksum: Checksum([first, second]), salt, .. } = self.end;
        let flags = [[1, 0], (PAGE as u16).to_ne_bytes()].concat();
        let mut header =
            [native(&[VERSION, 0, self.commits]), flags, native(&[frames, 0, first, second]), salt.into()].concat();
        header.extend(native(&Checksum::default().update(&header, cfg!(target_endian = "big")).0));
        [header.repeat(2), native(&[self.backfilled, 0, 0, 0, 0, 0, 0, 0, self.attempted, 0])].concat()
    }
}
