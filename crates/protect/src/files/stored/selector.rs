//! Which stored paths a command covers, and where a restore puts them.

use crate::tree::exclude::with_folders;
use crate::tree::glob::{ANY_FOLDERS, path_matches};
use std::path::{Component, Path, PathBuf};

/// Some paths of a directory, each with all that it holds.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Selector {
    /// One path. The empty one is the whole directory.
    Path(PathBuf),
    /// The paths that match from the root.
    Pattern(String),
    /// One path, which is restored under another name.
    Renamed {
        /// The stored path.
        from: PathBuf,
        /// Its path in the target. The empty one is the target itself.
        to: PathBuf,
    },
    /// Some paths of a folder, which takes the place of the root.
    Below {
        /// The stored folder.
        folder: PathBuf,
        /// What it covers there.
        inner: Box<Self>,
    },
}

impl Selector {
    /// What a user may mean, most literal first. `typed` may begin with the end of any of the directory's `own_paths`.
    #[must_use]
    pub fn readings(typed: &Path, own_paths: &[&Path]) -> Vec<Self> {
        let names =
            Vec::from_iter(typed.components().filter(|it| !matches!(it, Component::RootDir | Component::CurDir)));
        let is_own = |count: &usize| own_paths.iter().any(|own| own.ends_with(PathBuf::from_iter(&names[..*count])));
        let starts = std::iter::once(0).chain((1..=names.len()).rfind(is_own));
        let paths = Vec::from_iter(starts.map(|start| PathBuf::from_iter(&names[start..])));
        // Brackets and question marks are common in names, and a deleted `a[1]` must not be restored as `a1`.
        let patterns = paths.iter().filter_map(|path| path.to_str()).filter(|text| text.contains('*'));
        // As with `--exclude`, a pattern without a slash matches at any depth.
        let depth = if typed.components().count() == 1 { format!("{ANY_FOLDERS}/") } else { String::new() };
        let patterns = patterns.map(|pattern| Self::Pattern(format!("{depth}{pattern}")));
        paths.iter().cloned().map(Self::Path).chain(patterns).collect()
    }

    /// Whether it covers this stored path.
    #[must_use]
    pub fn matches(&self, name: impl AsRef<Path>) -> bool {
        match self {
            Self::Path(path) | Self::Renamed { from: path, .. } => name.as_ref().starts_with(path),
            Self::Below { folder, inner } => name.as_ref().strip_prefix(folder).is_ok_and(|rest| inner.matches(rest)),
            Self::Pattern(pattern) => with_folders(name.as_ref()).any(|path| path_matches(pattern, path)),
        }
    }

    /// Where a restore puts this path, or a folder above it. `None` if it has no place in the target.
    #[must_use]
    pub fn destination(&self, name: &Path) -> Option<PathBuf> {
        match self {
            Self::Path(_) | Self::Pattern(_) => Some(name.to_owned()),
            Self::Renamed { from, to } => Some(to.iter().chain(name.strip_prefix(from).ok()?).collect()),
            Self::Below { folder, inner } => inner.destination(name.strip_prefix(folder).ok()?),
        }
    }
}
