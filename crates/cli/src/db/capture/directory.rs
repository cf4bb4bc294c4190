//! Maps the files of a protected directory to streams, and finds what a start must restore.

use super::named::Named;
use super::tree::{self, Tree};
use crate::db::list;
use crate::db::names::stream_url;
use crate::exit::{self, Status};
use anyhow::{Context as _, Result, ensure};
use highwater_client::Nodes;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// Each database has its own descriptors, and its own threads while it starts, ends or is in use.
pub(super) const DATABASES_MAX: usize = 1_000;
/// Enough for that many, and for the gate.
const DESCRIPTORS_WANTED: u64 = 65_536;
/// Names in one warning.
const NAMES_MAX: usize = 8;
/// Entries beside a single database that are examined.
const NEIGHBORS_MAX: usize = 1_000;

pub(super) struct Directory {
    pub tree: Tree,
    url: String,
    nodes: Option<Nodes>,
    /// The server has named its databases.
    pub is_listed: bool,
    /// The paths that [`Self::warn_of_hidden`] has named.
    warned_of: BTreeSet<PathBuf>,
}

impl Directory {
    pub fn open(url: &str, path: &Path, excluded: &[String], nodes: Option<Nodes>) -> Result<Self> {
        let cannot_open = || format!("cannot open the directory {}", path.display());
        highwater_sqlite::capture::create_directories(path).with_context(cannot_open)?;
        let tree = Tree::new(path.canonicalize().with_context(cannot_open)?, excluded)?;
        let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
        let wanted = maximum.map_or(DESCRIPTORS_WANTED, |maximum| maximum.min(DESCRIPTORS_WANTED));
        if current.is_some_and(|current| current < wanted) {
            // A database that lacks a descriptor says so.
            _ = setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), maximum });
        }
        // Otherwise the arenas of many threads keep the buffers of the start.
        highwater_allocator::share_large_blocks();
        Ok(Self {
            tree,
            url: url.trim_end_matches('/').to_owned(),
            nodes,
            is_listed: false,
            warned_of: BTreeSet::new(),
        })
    }

    pub fn url(&self) -> &str {
        &self.url
    }

    /// The databases that are here, and those that the server has.
    pub fn at_start(&mut self) -> Result<Vec<Named>> {
        let found = self.tree.scan()?;
        let mut replicated = match self.replicated() {
            Ok(replicated) => replicated,
            // Without an earlier start here, the program would begin without its databases.
            Err(error) if exit::is(&error, Status::Later) && !found.captured.is_empty() => {
                eprintln!("highwater: warning: databases that only the server has are not restored: {error:#}");
                BTreeSet::new()
            }
            Err(error) => return Err(error),
        };
        // If the server is new, capture's copy may be the last one.
        replicated.extend(found.captured);
        // A damaged database is restored, and so is covered.
        let is_restored = |name: &&String| replicated.contains(&self.tree.root.join(name));
        let uncovered = Vec::from_iter(found.uncovered.iter().filter(|name| !is_restored(name)).cloned());
        if !uncovered.is_empty() {
            eprintln!(
                "highwater: warning: only SQLite databases are replicated. Back up the other files yourself: {}",
                names(&uncovered)
            );
        }
        self.add(found.databases.into_iter().chain(replicated))
    }

    /// Those that another machine created while this one was starting. It confirms no later one, because it is fenced.
    pub fn after_claims(&mut self) -> Result<Vec<Named>> {
        if !self.is_listed {
            return Ok(Vec::new());
        }
        let replicated = self.replicated()?;
        self.add(replicated)
    }

    /// For listed streams that had no commit. A start cannot claim those, so another machine may still confirm their
    /// first one. They count as new if they are listed again, or if the program creates their files.
    pub fn forget(&mut self, files: Vec<PathBuf>) {
        for file in files {
            self.tree.known.remove(&file);
        }
    }

    /// For what appears after the warning of the start.
    pub fn warn_of_hidden(&mut self, paths: Vec<(PathBuf, &str)>) {
        for (path, reason) in paths {
            if self.warned_of.len() < NAMES_MAX && self.warned_of.insert(path.clone()) {
                eprintln!("highwater: warning: {} {reason}, so no database there is replicated", path.display());
            }
        }
    }

    /// Returns the files that were not known, with their streams.
    pub fn add(&mut self, files: impl IntoIterator<Item = PathBuf>) -> Result<Vec<Named>> {
        let mut added = Vec::new();
        for file in files {
            if !self.tree.known.insert(file.clone()) {
                continue;
            }
            ensure!(
                self.tree.known.len() <= DATABASES_MAX,
                "{} has more than {DATABASES_MAX} databases; protect its subdirectories apart, or use --exclude",
                self.tree.root.display()
            );
            let name = self.tree.relative(&file).to_str();
            let name =
                name.with_context(|| format!("the name of {} is not UTF-8; rename or exclude it", file.display()))?;
            added.push(Named { url: stream_url(&self.url, name), file });
        }
        Ok(added)
    }

    fn replicated(&mut self) -> Result<BTreeSet<PathBuf>> {
        let below = list::below(&self.url, self.nodes.clone())?;
        if below.is_database {
            let text = format!("{} is one database, so PATH must be its file. A directory needs another URL", self.url);
            return Err(exit::with(Status::Wrong, text));
        }
        self.is_listed = true;
        let files = below.databases.into_iter().map(|(name, _)| self.tree.root.join(name));
        Ok(files.filter(|file| !self.tree.is_excluded(file)).collect())
    }
}

/// Names the databases beside `file` that nothing replicates.
pub(super) fn warn_of_neighbors(file: &Path, captured: &[Named]) {
    let entries = file.parent().and_then(|parent| parent.read_dir().ok()).into_iter().flatten().flatten();
    let is_unprotected = |path: &PathBuf| {
        captured.iter().all(|database| database.file != *path)
            && !highwater_sqlite::engine::Layout::of(&crate::db::captured::bound(path)).meta.exists()
            && tree::is_database(path)
    };
    let files = entries.take(NEIGHBORS_MAX).filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_file()));
    let others = files.map(|entry| entry.path()).filter(is_unprotected);
    let others = Vec::from_iter(others.map(|path| path.display().to_string()));
    if !others.is_empty() {
        eprintln!("highwater: warning: give a directory as PATH to protect these databases too: {}", names(&others));
    }
}

fn names(all: &[String]) -> String {
    let named = all[..all.len().min(NAMES_MAX)].join(", ");
    if all.len() > NAMES_MAX { format!("{named} and {} more", all.len() - NAMES_MAX) } else { named }
}
