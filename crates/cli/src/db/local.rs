//! What the commands take from this machine: its disk, its paths and its client settings.

use anyhow::{Context as _, Result};
use highwater_client::{Nodes, Options};
use highwater_disk::Disk;
use highwater_sqlite::engine::Layout;
use highwater_sqlite::permissions::DatabaseDisk;
use highwater_sqlite::replicator::ConnectOptions;
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub(super) fn disk() -> Arc<dyn Disk> {
    Arc::new(DatabaseDisk::default())
}

pub(super) fn connect_options(nodes: Option<&Nodes>) -> ConnectOptions {
    ConnectOptions { client: Options::from_environment(), nodes: nodes.cloned() }
}

/// The file's canonical path. Its directory must exist, but the file need not.
pub(super) fn absolute(file: &Path) -> Result<PathBuf> {
    let file = Layout::of(file).database;
    let name = file.file_name().with_context(|| format!("{} is not a file path", file.display()))?;
    let folder = match file.parent() {
        Some(folder) if !folder.as_os_str().is_empty() => folder,
        _ => Path::new("."),
    };
    let folder = folder.canonicalize().with_context(|| {
        let may_be_stream = file.is_relative() && file.extension().is_none();
        let advice = if may_be_stream { " (this argument is read as the database's file, not its stream)" } else { "" };
        format!("the directory {} does not exist{advice}", folder.display())
    })?;
    Ok(folder.join(name))
}
