//! Page hashes. The database checksum is the XOR of the hashes of all pages.

use crate::formats::types::PageNumber;

/// The byte of a database file at which SQLite locks; the page around it is never written.
const LOCK_BYTE: u32 = 0x4000_0000;

/// The number of SQLite's lock-byte page, which is never stored or sent, and counts as zeros.
#[must_use]
pub fn lock_page(page_size: u32) -> PageNumber {
    LOCK_BYTE / page_size + 1
}

/// Whether a page is all zeros.
#[must_use]
pub fn is_zero(page: &[u8]) -> bool {
    // Most pages differ in their first bytes. The rest is compared in chunks that the compiler vectorises.
    page.chunks(64).all(|chunk| chunk.iter().fold(0, |all, byte| all | byte) == 0)
}

/// The hash of one page: 0 if it is all zeros, otherwise the first eight bytes of BLAKE3(number ‖ image).
///
/// A zero page hashes to 0 so that a page that does not exist, one that was never written and one that was written as
/// zeros agree, on the primary, in a restore and in a verification.
#[must_use]
pub fn page_hash(number: PageNumber, page: &[u8]) -> u64 {
    if is_zero(page) {
        return 0;
    }
    // BLAKE3 hashes 1 KiB chunks in parallel only if it gets them aligned, in one call.
    let hash = blake3::hash(&[&number.to_le_bytes(), page].concat());
    let mut bytes = [0; 8];
    bytes.copy_from_slice(&hash.as_bytes()[..8]);
    u64::from_le_bytes(bytes)
}
