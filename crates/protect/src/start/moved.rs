//! Finds the mirrors that belong to another stream than that of their name.
//!
//! Most have come along with a renamed or copied folder while nothing was capturing it. A start discards such a
//! mirror, as a running capture does. It still restores the old name, because an operator moves a folder aside in order
//! to get it back from the stream.

use crate::error::Result;
use crate::inventory::{DirectoryRecord, bound_url};
use crate::member::Directory;
use crate::tree::classify::{CAPTURE_SUFFIX, has_stream, with_suffix};
use crate::tree::files::OsFiles;
use crate::tree::walk::Found;
use highwater_client::StreamUrl;
use highwater_sqlite::capture::{
    Options, UnusedFolder, WriterRecord, discard_moved_mirror, is_only_downloaded, was_killed_in_place,
};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// The URL that is `depth` levels above another.
fn url_above(url: &str, depth: usize) -> Option<&str> {
    url.rsplitn(depth.checked_add(1)?, '/').nth(depth)
}

/// Whether the mirror beside `file` was made for another name in this directory. `None` if nothing shows that.
fn has_moved(file: &Path, directory: &Directory) -> Option<bool> {
    let (record, bound_url) = (DirectoryRecord::load(file)?, bound_url(file)?);
    let name = directory.name(file).ok()?;
    let own_url = StreamUrl::parse(&name.url).ok()?;
    let depth = name.relative.split('/').count();
    // A start with a wrong URL, or on a folder above or below the right one, must still be refused.
    let is_same_url = url_above(&bound_url, record.depth) == url_above(own_url.as_str(), depth);
    let is_same_root = record.depth == depth || record.root_inode == Some(directory.root.metadata().ok()?.ino());
    Some(bound_url != own_url.as_str() && is_same_url && is_same_root)
}

/// Discards those mirrors, and removes their files from the captured ones.
pub(super) fn discard_mirrors(found: &mut Found, directory: &Directory, options: &Options) -> Result<()> {
    for file in found.captured.extract_if(.., |file| has_moved(file, directory) == Some(true)) {
        discard_moved_mirror(&file, options.clone())?;
        if !file.exists() {
            UnusedFolder::remove_beside(&file);
        }
    }
    Ok(())
}

/// Whether the mirror beside `file` is that of the stream of its name.
fn has_own_mirror(file: &Path, directory: &Directory) -> bool {
    let own_url = directory.name(file).ok().and_then(|name| StreamUrl::parse(&name.url).ok());
    bound_url(file).zip(own_url).is_some_and(|(bound_url, own_url)| bound_url == own_url.as_str())
}

/// Adds the members behind symbolic links to the captured ones. Without a listing, only their mirrors show them.
pub(super) fn add_linked(found: &mut Found, directory: &Directory) {
    let is_member = |file: &&PathBuf| directory.covers(file) && has_own_mirror(file, directory);
    found.captured.extend(found.linked.iter().filter(is_member).cloned());
}

/// Removes what a start with a wrong URL has downloaded before it was refused. A database that was captured to this URL
/// shows that it is the right one.
pub(super) fn discard_foreign_downloads(found: &mut Found, directory: &Directory) {
    let is_bound_here = |file: &Path| has_own_mirror(file, directory);
    let missing = found.captured.difference(&found.databases);
    let foreign = Vec::from_iter(missing.filter(|file| is_only_downloaded(file) && !is_bound_here(file)).cloned());
    if foreign.is_empty() || !found.databases.iter().any(|file| is_bound_here(file)) {
        return;
    }
    for file in foreign {
        UnusedFolder::remove_beside(&file);
        directory.remove_empty_folders_above(&file);
        found.captured.remove(&file);
    }
}

/// Marks each database whose folder has replaced a member's just before a kill. The member's capture directory has left with
/// the old folder, so the start would take the file for another application's, and refuse to run. A marked file is set aside.
pub(super) fn mark_replaced_with_folder<'a>(
    stored: impl Iterator<Item = &'a PathBuf>,
    record: &WriterRecord,
    found: &Found,
    directory: &Directory,
    options: &Options,
) -> Result<()> {
    let is_vacated = |file: &Path| directory.name(file).is_ok_and(|name| record.renamed.contains_key(&name.relative));
    let has_state = |file: &Path| has_stream(&OsFiles::default(), file) || with_suffix(file, CAPTURE_SUFFIX).exists();
    let strangers =
        Vec::from_iter(stored.filter(|file| found.databases.contains(*file) && !has_state(file) && !is_vacated(file)));
    if strangers.is_empty() || options.adopt || !found.captured.iter().any(|file| was_killed_in_place(file)) {
        return Ok(());
    }
    for file in strangers {
        discard_moved_mirror(file, options.clone())?;
    }
    Ok(())
}
