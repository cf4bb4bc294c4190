//! `highwater db …`: a database and its stream.

pub mod arguments;
mod bind;
mod push;
mod restore;
mod status;
mod verify;

use anyhow::{Context as _, Result};
use arguments::DbCommand;
use highwater_client::{Nodes, Options};
use highwater_disk::Disk;
use highwater_sqlite::engine::Layout;
use highwater_sqlite::permissions::DatabaseDisk;
use highwater_sqlite::replicator::ConnectOptions;
use highwater_sqlite::restore::RestoreMode;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Runs one command.
pub fn run(command: DbCommand, nodes: Option<Nodes>) -> Result<()> {
    let client = ConnectOptions { client: Options::from_environment(), nodes };
    match command {
        DbCommand::Bind { file, url, page_size, auto_vacuum, json } => {
            bind::run(&absolute(&file)?, &url, page_size, auto_vacuum.as_deref(), client, json)
        }
        DbCommand::Status { file, json } => status::run(&absolute(&file)?, json),
        DbCommand::Push { file, timeout_s, json } => push::run(&absolute(&file)?, timeout_s, client, json),
        DbCommand::Restore { url, file, detached, commit, json } => {
            let latest = if detached { RestoreMode::Detached } else { RestoreMode::Bound };
            restore::run(&url, &absolute(&file)?, commit.map_or(latest, RestoreMode::Commit), client, json)
        }
        DbCommand::Verify { file, url, json } => verify::run(&absolute(&file)?, &url, client, json),
    }
}

/// The operating system's disk.
fn disk() -> Arc<dyn Disk> {
    Arc::new(DatabaseDisk::default())
}

/// The file's real path, whether or not the file is there: its directory must be.
fn absolute(file: &Path) -> Result<PathBuf> {
    let file = Layout::of(file).database;
    let name = file.file_name().with_context(|| format!("{} is not a file path", file.display()))?;
    let folder = match file.parent() {
        Some(folder) if !folder.as_os_str().is_empty() => folder,
        _ => Path::new("."),
    };
    let folder = folder.canonicalize().with_context(|| format!("the directory {} does not exist", folder.display()))?;
    Ok(folder.join(name))
}
