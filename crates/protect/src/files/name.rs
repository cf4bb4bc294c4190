//! The path of a file within its directory.

use crate::tree::classify::PRIVATE_FOLDER;
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fmt;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::sync::Arc;

/// Begins the name of a file that is being restored.
pub(crate) const TEMPORARY_PREFIX: &str = ".highwater-restoring-";
const SIDECAR_SUFFIXES: [&str; 3] = ["-wal", "-shm", "-journal"];

/// A relative path that cannot leave its directory. A folder sorts before all that it holds.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Name(Arc<[u8]>);

impl Name {
    /// The directory itself. It has no entry in the catalog.
    pub fn root() -> Self {
        Self::default()
    }

    /// Every stored name passes through this, so none leads a restore out of the directory or into our own files.
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        let is_plain = |part: &[u8]| {
            !matches!(part, b"" | b"." | b"..")
                && !part.contains(&0)
                && part != PRIVATE_FOLDER.as_bytes()
                && !part.starts_with(TEMPORARY_PREFIX.as_bytes())
        };
        bytes.split(|byte| *byte == b'/').all(is_plain).then(|| Self(bytes.into()))
    }

    pub fn within(root: &Path, path: &Path) -> Option<Self> {
        Self::parse(path.strip_prefix(root).ok()?.as_os_str().as_bytes())
    }

    pub fn bytes(&self) -> &[u8] {
        &self.0
    }

    pub fn path(&self) -> &Path {
        OsStr::from_bytes(&self.0).as_ref()
    }

    pub fn is_root(&self) -> bool {
        self.0.is_empty()
    }

    pub fn child(&self, name: &OsStr) -> Option<Self> {
        let separator: &[u8] = if self.is_root() { b"" } else { b"/" };
        Self::parse(&[&self.0, separator, name.as_bytes()].concat())
    }

    /// `None` for an entry of the root.
    pub fn parent(&self) -> Option<Self> {
        self.0.iter().rposition(|byte| *byte == b'/').map(|at| Self(self.0[..at].into()))
    }

    /// Itself, and then the folders above it.
    pub fn ancestors(&self) -> impl Iterator<Item = Self> + use<> {
        std::iter::successors(Some(self.clone()), Self::parent)
    }

    pub fn is_below(&self, folder: &Self) -> bool {
        folder.is_root() || self.0.strip_prefix(folder.bytes()).is_some_and(|rest| rest.starts_with(b"/"))
    }

    /// The entries of `map` that this folder holds, at any depth.
    pub fn below<'a, T>(&'a self, map: &'a BTreeMap<Self, T>) -> impl Iterator<Item = (&'a Self, &'a T)> {
        let first = if self.is_root() { Self::root() } else { self.with_suffix("/") };
        map.range(first..).take_while(|(name, _)| name.is_below(self))
    }

    pub fn with_suffix(&self, suffix: &str) -> Self {
        Self([&self.0, suffix.as_bytes()].concat().into())
    }

    pub fn without_suffix(&self, suffix: &str) -> Option<Self> {
        Self::parse(self.0.strip_suffix(suffix.as_bytes())?)
    }

    /// The files that SQLite keeps beside a database of this name.
    pub fn sidecars(&self) -> [Self; 3] {
        SIDECAR_SUFFIXES.map(|suffix| self.with_suffix(suffix))
    }

    /// Whether it is a database, or SQLite's file beside one. Restoring an old journal would corrupt the database.
    pub fn belongs_to(&self, is_database: impl Fn(&Self) -> bool) -> bool {
        is_database(self) || SIDECAR_SUFFIXES.iter().filter_map(|it| self.without_suffix(it)).any(|it| is_database(&it))
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.path().display().fmt(f)
    }
}

impl fmt::Debug for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.path().fmt(f)
    }
}
