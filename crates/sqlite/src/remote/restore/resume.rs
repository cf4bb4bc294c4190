//! Where a standby resumes reading if the stream ended inside a commit (`resume.json`).
//!
//! `meta` holds the end of the last complete batch. The incomplete commit began before that, and must be read again.

use crate::formats::batch::{Boundary, StreamReader};
use crate::formats::meta::Meta;
use crate::local::engine::Layout;
use crate::local::settings::replace;
use crate::sys::json_file::read_json;
use highwater_disk::Disk;
use std::io;

/// Call it before `meta` records the reader's position.
/// # Errors
/// Any I/O error.
pub fn save(disk: &dyn Disk, layout: &Layout, reader: &StreamReader) -> io::Result<()> {
    if !reader.is_inside_commit() {
        return Ok(());
    }
    replace(disk, &layout.resume(), &serde_json::json!(reader.boundary()).to_string())
}

pub(crate) fn load(disk: &dyn Disk, layout: &Layout, meta: &Meta) -> Boundary {
    let saved = read_json(disk, &layout.resume()).ok().and_then(|json| serde_json::from_value::<Boundary>(json).ok());
    let end = Boundary { offset: meta.stream_end, lsn: meta.acknowledged_lsn, ..Boundary::default() };
    saved.filter(|saved| saved.lsn == end.lsn).unwrap_or(end)
}
