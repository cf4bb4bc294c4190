//! Finds the folders of a restore's target that keep their owner and mode. A program may depend on those.

use super::{Selector, Stored, parse_all};
use crate::files::entry::Kind;
use crate::files::local::folder::Status;
use crate::files::local::install::UNFINISHED_FOLDER_MODE;
use crate::files::name::Name;
use crate::tree::classify::EXTENSION_SUFFIX;
use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

const MODE_BITS: u32 = 0o7777;

impl Stored {
    /// Makes [`Self::restore_selected`] leave alone the folders that are in use now. It must precede the restore of the
    /// `databases`, which creates folders too.
    pub fn keep_existing_folders(&mut self, root: &Path, only: &Selector, databases: &[&str]) {
        let databases = parse_all(databases);
        let databases = BTreeSet::from_iter(databases.iter().filter_map(|name| destination(only, name)));
        let folders = self.catalog.entries.iter().filter(|(_, entry)| entry.content.kind() == Kind::Directory);
        let folders = folders.filter_map(|(name, _)| destination(only, name));
        self.kept_folders = folders.filter(|name| is_in_use(root, name, &databases)).collect();
    }
}

fn destination(only: &Selector, stored: &Name) -> Option<Name> {
    let path = only.destination(stored.path())?;
    if path.as_os_str().is_empty() { Some(Name::root()) } else { Name::parse(path.as_os_str().as_encoded_bytes()) }
}

/// `false` for what an interrupted restore has left, and for an empty folder such as a new volume's.
fn is_in_use(root: &Path, folder: &Name, databases: &BTreeSet<Name>) -> bool {
    let Ok(path) = std::path::absolute(root.join(folder.path())) else { return true };
    let Ok(found) = path.symlink_metadata() else { return false };
    let is_protected = || path.ancestors().any(|above| Status::of(above).is_some());
    found.mode() & MODE_BITS != UNFINISHED_FOLDER_MODE
        && (folder.is_root() || has_other_paths(root, folder, databases) || is_protected())
}

/// Whether the folder holds more than these databases and their unfinished downloads.
fn has_other_paths(root: &Path, folder: &Name, databases: &BTreeSet<Name>) -> bool {
    let Ok(mut entries) = root.join(folder.path()).read_dir() else { return true };
    entries.any(|entry| {
        let Some(name) = entry.ok().and_then(|entry| folder.child(&entry.file_name())) else { return true };
        if databases.iter().any(|database| database.is_below(&name)) {
            return has_other_paths(root, &name, databases);
        }
        let database = name.without_suffix(EXTENSION_SUFFIX).unwrap_or(name);
        !databases.contains(&database) && !database.path().ends_with("lost+found")
    })
}
