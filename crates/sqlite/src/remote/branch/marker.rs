//! Whether a database directory was restored from a branch (`branch.json`).

use crate::local::engine::Layout;
use crate::local::engine::open::remove_if_exists;
use crate::local::settings::replace;
use crate::sys::json_file::read_json;
use highwater_disk::Disk;
use std::io;
use std::path::{Path, PathBuf};

fn marker(layout: &Layout) -> PathBuf {
    layout.folder.join("branch.json")
}

/// If the database's stream is a branch or any other fork, the URL path of its source. Needs no server.
/// # Errors
/// Any I/O error. The stream may then be a branch.
pub fn source(disk: &dyn Disk, database: &Path) -> io::Result<Option<String>> {
    let path = marker(&Layout::of(database));
    if !disk.exists(&path)? {
        return Ok(None);
    }
    let source = read_json(disk, &path).ok().and_then(|json| Some(json["source"].as_str()?.to_owned()));
    source
        .map(Some)
        .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, format!("cannot read {}", path.display())))
}

/// Records a restored database's source. Call it before the binding exists.
pub(crate) fn record(disk: &dyn Disk, layout: &Layout, source: Option<&str>) -> io::Result<()> {
    match source {
        Some(source) => replace(disk, &marker(layout), &serde_json::json!({ "source": source }).to_string()),
        None => remove_if_exists(disk, &marker(layout)),
    }
}
