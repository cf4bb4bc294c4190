//! Finds the mirrors that have come along with a renamed or copied folder while nothing was capturing it.
//!
//! Such a mirror belongs to the stream of another name. A start discards it, as a running capture does. It still
//! restores the old name, because an operator moves a folder aside in order to get it back from the stream.

use crate::error::Result;
use crate::inventory::{DirectoryRecord, bound_url};
use crate::member::Directory;
use crate::tree::walk::Found;
use highwater_client::StreamUrl;
use highwater_sqlite::capture::{Options, UnusedFolder, discard_moved_mirror};
use std::path::{Path, PathBuf};

/// A mirror, with the stream that it has and the stream that its name calls for.
struct Binding {
    file: PathBuf,
    bound_url: String,
    own_url: String,
    /// The levels from the root to the file, now and when it was last captured.
    depth: usize,
    recorded_depth: Option<usize>,
}

/// The URL of a file's stream, spelled as in a mirror.
fn url_of(file: &Path, directory: &Directory) -> Option<String> {
    Some(StreamUrl::parse(&directory.name(file).ok()?.url).ok()?.as_str().to_owned())
}

/// The URL that is `depth` levels above another.
fn url_above(url: &str, depth: usize) -> Option<&str> {
    url.rsplitn(depth.checked_add(1)?, '/').nth(depth)
}

impl Binding {
    fn of(file: &Path, directory: &Directory) -> Option<Self> {
        Some(Self {
            file: file.to_owned(),
            bound_url: bound_url(file)?,
            own_url: url_of(file, directory)?,
            depth: file.strip_prefix(&directory.root).ok()?.iter().count(),
            recorded_depth: DirectoryRecord::depth_of(file),
        })
    }

    fn is_in_place(&self) -> bool {
        self.bound_url == self.own_url
    }

    /// A start with a wrong URL or a wrong path must still be refused. The first changes the directory's URL. The second
    /// changes the depth of every file, and leaves no mirror in place.
    fn has_moved(&self, is_any_in_place: bool) -> bool {
        let Some(recorded_depth) = self.recorded_depth else { return false };
        let is_same_url = url_above(&self.bound_url, recorded_depth) == url_above(&self.own_url, self.depth);
        let is_same_root = is_any_in_place || recorded_depth == self.depth;
        !self.is_in_place() && is_same_url && is_same_root
    }
}

/// Discards those mirrors, and removes their files from the captured ones.
pub(super) fn discard_mirrors(found: &mut Found, directory: &Directory, options: &Options) -> Result<()> {
    let bindings = Vec::from_iter(found.captured.iter().filter_map(|file| Binding::of(file, directory)));
    let is_any_in_place = bindings.iter().any(Binding::is_in_place);
    for Binding { file, .. } in bindings.iter().filter(|it| it.has_moved(is_any_in_place)) {
        discard_moved_mirror(file, options.clone())?;
        if !file.exists() {
            UnusedFolder::remove_beside(file);
        }
        found.captured.remove(file);
    }
    Ok(())
}
