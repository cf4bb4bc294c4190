//! Lists the stored paths, and their versions.

use super::{Selector, Stored};
use crate::error::Error;
use crate::files::catalog::{Catalog, Change};
use crate::files::entry::Kind;
use crate::files::name::Name;
use serde::Serialize;
use std::collections::{BTreeMap, VecDeque};
use std::path::Path;

/// What a stored path is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum PathKind {
    /// An SQLite database with a stream of its own.
    Database,
    /// Any other file.
    File,
    /// A directory.
    Folder,
    /// A symbolic link.
    Link,
}

/// A path as a restore would give it.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Listed {
    /// Relative to the directory.
    pub path: String,
    /// What it is.
    pub kind: PathKind,
    /// `None` if no version of it is stored yet.
    pub bytes: Option<u64>,
    /// Its modification time.
    pub modified_ms: Option<u64>,
    /// Its latest contents are not stored.
    pub is_pending: bool,
}

/// A change of a file's contents.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Version {
    /// Relative to the directory.
    pub path: String,
    /// A restore to this time gives it.
    pub time_ms: u64,
    /// `None` for a deletion.
    pub bytes: Option<u64>,
}

fn names(catalog: &Catalog) -> impl Iterator<Item = &Name> {
    catalog.entries.keys().chain(catalog.pending.iter().filter(|name| !catalog.entries.contains_key(name)))
}

impl Stored {
    /// The paths that are stored or pending.
    pub fn paths(&self) -> impl Iterator<Item = &Path> {
        names(&self.catalog).map(Name::path)
    }

    /// It makes no request.
    pub fn list<'a>(&'a self, only: &'a Selector) -> impl Iterator<Item = Listed> + 'a {
        names(&self.catalog).filter(|name| only.matches(name.path())).map(|name| {
            let entry = self.catalog.entries.get(name);
            Listed {
                path: name.to_string(),
                kind: match entry.map(|entry| entry.content.kind()) {
                    Some(Kind::Directory) => PathKind::Folder,
                    Some(Kind::Link) => PathKind::Link,
                    Some(Kind::File) | None => PathKind::File,
                },
                bytes: entry.map(|entry| entry.content.bytes()),
                modified_ms: entry.and_then(|entry| u64::try_from(entry.attributes.modified_ns / 1_000_000).ok()),
                is_pending: self.catalog.pending.contains(name),
            }
        })
    }

    /// What the list of the files has lost, as far as it has been read.
    #[must_use]
    pub fn damage(&self) -> Option<String> {
        crate::files::damage::describe_gap(&self.store)
    }

    /// The earliest time that can be restored, if retention has removed what came before.
    pub fn retained_from_ms(&self) -> Result<Option<u64>, Error> {
        let oldest = self.store.manifest()?.oldest;
        Ok((oldest.cuts > 0).then_some(oldest.time_ms))
    }

    /// The last `limit` versions of some files up to `until_ms`, oldest first.
    pub fn versions(&self, only: &Selector, limit: usize, until_ms: u64) -> Result<Vec<Version>, Error> {
        let mut replay = self.store.replay(&self.store.manifest()?.oldest)?;
        let content = |catalog: &Catalog, name: &Name| {
            catalog.entries.get(name).map(|entry| entry.content.clone()).filter(|it| it.kind() != Kind::Directory)
        };
        let mut versions = VecDeque::new();
        // The paths that may have changed, as they were before. The oldest state has the first version of each.
        let mut before = BTreeMap::from_iter(replay.catalog.entries.keys().map(|name| (name.clone(), None)));
        while replay.catalog.time_ms <= until_ms {
            for (name, earlier) in before.iter().filter(|(name, _)| only.matches(name.path())) {
                let current = content(&replay.catalog, name);
                if current != *earlier {
                    let bytes = current.map(|content| content.bytes());
                    versions.push_back(Version { path: name.to_string(), time_ms: replay.catalog.time_ms, bytes });
                }
            }
            versions.drain(..versions.len().saturating_sub(limit));
            let Some(cut) = replay.next_cut()? else { break };
            before.clear();
            for change in &cut.changes {
                if let Change::Put(name, _) | Change::Remove(name) = change {
                    before.insert(name.clone(), content(&replay.catalog, name));
                }
                if let Change::DeleteDatabase(name, time_ms) = change
                    && only.matches(name.path())
                    && cut.time_ms <= until_ms
                    && !replay.catalog.deleted_databases.contains_key(name)
                {
                    versions.push_back(Version { path: name.to_string(), time_ms: *time_ms, bytes: None });
                }
                // A file that takes the place of a folder removes what that held.
                if let Change::Put(name, entry) = change
                    && entry.content.kind() != Kind::Directory
                {
                    let held = name.below(&replay.catalog.entries);
                    before.extend(held.map(|(name, _)| (name.clone(), content(&replay.catalog, name))));
                }
            }
            replay.apply(&cut);
        }
        Ok(versions.into())
    }
}
