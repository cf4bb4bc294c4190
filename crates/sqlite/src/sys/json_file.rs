//! Reads the small JSON files beside a database.

use highwater_disk::{Disk, OpenMode};
use serde_json::Value;
use std::io;
use std::path::Path;

/// Only this many bytes of a JSON file are read. Our files are smaller, and a document that is cut off fails to parse.
const JSON_BYTES_MAX: u64 = 64 << 10;

pub(crate) fn read_json(disk: &dyn Disk, path: &Path) -> io::Result<Value> {
    let file = disk.open(path, OpenMode::Read)?;
    let mut bytes = vec![0; file.length()?.min(JSON_BYTES_MAX) as usize];
    file.read_exact_at(&mut bytes, 0)?;
    let text = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&bytes);
    serde_json::from_slice(text).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}
