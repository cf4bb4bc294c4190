//! The page images that this process wrote last.

use crate::formats::types::PageNumber;
use std::collections::BTreeMap;

/// Memory for the pages that this process wrote last. Most commits rewrite the same few, and finding one on disk costs
/// a read and a hash.
const RECENT_BYTES: u64 = 64 << 10;
/// An insert writes a page of the table and one of each index, whatever the page size.
const RECENT_PAGES_MIN: usize = 4;

/// Recently written page images with their hashes. It is emptied when it is full.
pub(super) struct RecentPages {
    pages: BTreeMap<PageNumber, (u64, Box<[u8]>)>,
    pages_max: usize,
}

impl RecentPages {
    pub fn new(page_size: u32) -> Self {
        let mut recent = Self { pages: BTreeMap::new(), pages_max: RECENT_PAGES_MIN };
        recent.allow_bytes(RECENT_BYTES, page_size);
        recent
    }

    pub fn allow_bytes(&mut self, bytes: u64, page_size: u32) {
        self.pages_max = RECENT_PAGES_MIN.max((bytes / u64::from(page_size)) as usize);
    }

    /// Whether all pages of a commit of this size fit.
    pub fn fits(&self, page_count: u32) -> bool {
        page_count as usize <= self.pages_max
    }

    pub fn insert(&mut self, number: PageNumber, hash: u64, image: &[u8]) {
        if let Some((kept_hash, kept_image)) = self.pages.get_mut(&number) {
            *kept_hash = hash;
            kept_image.copy_from_slice(image);
            return;
        }
        if self.pages.len() >= self.pages_max {
            self.pages.clear();
        }
        self.pages.insert(number, (hash, image.into()));
    }

    pub fn clear(&mut self) {
        self.pages.clear();
    }

    pub fn get(&self, number: PageNumber, hash: u64) -> Option<&[u8]> {
        let (kept_hash, image) = self.pages.get(&number)?;
        (*kept_hash == hash).then_some(image)
    }
}
