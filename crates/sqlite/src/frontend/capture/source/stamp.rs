//! What the reader remembers of the database file, to notice a write that has caused no event.

use crate::formats::first_page::HEADER_BYTES;
use crate::frontend::capture::platform::os::Version;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Stamp {
    pub version: Option<Version>,
    pub header: [u8; HEADER_BYTES],
}

pub(super) struct Baseline {
    pub stamp: Stamp,
    /// Any later write gets another time.
    pub is_settled: bool,
}
