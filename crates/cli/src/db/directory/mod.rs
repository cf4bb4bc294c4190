//! The `db` commands for all the databases below a directory.

mod push;
mod status;

pub use push::push;
pub use status::status;

use crate::exit::{self, Status};
use anyhow::{Result, bail};
use highwater_protect::Uncovered;
use highwater_protect::inventory::Inventory;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};

/// The bound databases below `directory`, sorted. Symbolic links to directories are not followed.
pub fn find(directory: &Path) -> Result<Vec<PathBuf>> {
    Ok(Vec::from_iter(complete_inventory(directory)?.replicated))
}

/// Like [`find`], without those that `protect` has been told to leave out.
pub fn protected(directory: &Path) -> Result<Vec<PathBuf>> {
    let inventory = complete_inventory(directory)?;
    for gap in &inventory.gaps {
        eprintln!("highwater: warning: {} {}", gap.display(), inventory.uncovered[gap].describe());
    }
    Ok(inventory.replicated.difference(&inventory.excluded).cloned().collect())
}

pub fn inventory(directory: &Path) -> Result<Inventory> {
    let inventory = Inventory::of(directory)?;
    // In a protected directory, the verdict names such a folder.
    require_listed(inventory.uncovered.iter().filter(|(path, _)| !inventory.gaps.contains(*path)))?;
    if inventory.replicated.is_empty() && inventory.files.is_none() {
        let text = format!("no database below {} is bound to a stream", directory.display());
        return Err(exit::with(Status::NotFound, text));
    }
    Ok(inventory)
}

/// For a command whose success speaks for every database.
fn complete_inventory(directory: &Path) -> Result<Inventory> {
    let inventory = inventory(directory)?;
    require_listed(inventory.uncovered.iter())?;
    Ok(inventory)
}

fn require_listed<'a>(mut uncovered: impl Iterator<Item = (&'a PathBuf, &'a Uncovered)>) -> Result<()> {
    match uncovered.find(|(path, reason)| **reason == Uncovered::Hidden && !path.is_file()) {
        Some((folder, _)) => bail!("cannot list {}: permission denied", folder.display()),
        None => Ok(()),
    }
}

pub fn error_json(file: &Path, error: &anyhow::Error) -> Value {
    json!({ "path": file.display().to_string(), "error": format!("{error:#}") })
}
