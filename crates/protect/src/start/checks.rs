//! What a start checks before it touches a database, so that a mistake fences no other machine.

use super::missed_paths::MissedPaths;
use super::outage::outlast;
use super::{ahead, directory, empty, exclusions};
use crate::config::{Catalog, Config, Contact, IfEmpty, Target};
use crate::error::{Error, Result};
use crate::member::{Directory, Named};
use crate::ownership::Ownership;
use crate::tree::classify::{has_stream, is_database};
use crate::tree::exclude::{Exclusions, is_excluded};
use crate::tree::files::OsFiles;
use crate::tree::{Tree, names};
use highwater_client::exchange::PROGRESS_TIMEOUT;
use highwater_sqlite::capture::holds_database;
use highwater_sqlite::engine::Layout;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Instant;

/// Entries beside a single database that are examined.
const NEIGHBORS_MAX: usize = 1_000;

/// What the command line names.
pub(crate) struct Checked {
    pub named: Vec<Named>,
    pub directory: Option<Directory>,
    pub missed_paths: Option<Arc<MissedPaths>>,
    pub(super) tree: Option<Tree<OsFiles>>,
    pub(super) ownerships: Vec<Arc<Ownership>>,
}

pub(crate) fn check(config: &Config, catalog: &(dyn Catalog + Sync)) -> Result<Checked> {
    let excluded = match &config.target {
        Target::Directory { excluded } => Some(excluded),
        Target::Exec | Target::File => None,
    };
    let mut checked =
        Checked { named: Vec::new(), directory: None, missed_paths: None, tree: None, ownerships: Vec::new() };
    for (url, path) in [(config.url.clone(), config.path.clone())].into_iter().chain(config.also.clone()) {
        let asked_at = Instant::now();
        let contact = catalog.check(&url)?;
        let ownership = Arc::new(Ownership::new(&url, config.deployment.clone(), config.options.clone(), contact));
        let has_hung = contact == Contact::Failed && asked_at.elapsed() >= PROGRESS_TIMEOUT;
        // The disk may be outdated, so only an operator who has chosen to serve in an outage gets the shorter wait.
        ownership.has_hung.store(has_hung && config.gate.max_wait.is_some(), SeqCst);
        let is_directory = excluded.is_some() && checked.ownerships.is_empty();
        checked.ownerships.push(ownership.clone());
        if is_directory {
            continue;
        }
        let file = Layout::of(&behind_dangling_link(&std::path::absolute(path)?)).database;
        if checked.named.iter().any(|earlier| earlier.url == url || earlier.file == file) {
            let text = format!("{url} or {} is named twice; each database needs its own stream", file.display());
            return Err(Error::Usage(text));
        }
        checked.named.push(Named { url, file, relative: String::new(), ownership });
    }
    // Before the probe and the directory, which would write into a bare mount point.
    if config.if_empty == IfEmpty::Refuse {
        require_databases(config, catalog, &checked.named)?;
    }
    for ownership in checked.ownerships.iter().filter(|ownership| ownership.has_responded()) {
        let name = checked.named.iter().find(|name| Arc::ptr_eq(&name.ownership, ownership));
        let may_start_empty = config.if_empty == IfEmpty::Check && name.is_some_and(|name| is_absent(&name.file));
        ahead::probe_and_read(config, catalog, ownership, name, may_start_empty)?;
    }
    if let Some(excluded) = excluded {
        let is_new = directory::is_new(&config.path);
        let root = directory::create(&behind_dangling_link(&config.path))?;
        let ownership = checked.ownerships[0].clone();
        // The path as it was typed, unless that has `..`.
        let typed = std::path::absolute(&config.path).ok().filter(|path| path.iter().all(|name| name != ".."));
        ownership
            .directory
            .get_or_init(|| typed.as_ref().unwrap_or(&root).components().as_path().display().to_string());
        checked.missed_paths = (!excluded.is_empty()).then(|| MissedPaths::follow(excluded, &config.path));
        let excluded = exclusions::decide(config, catalog, excluded, ownership.contact)?;
        let tree = directory::open(root, &excluded)?;
        checked.directory = Some(Directory { root: tree.root.clone(), excluded, ownership, is_new });
        checked.tree = Some(tree);
    }
    if excluded.is_none()
        && !config.left_alone.is_empty()
        && !checked.named.iter().any(|it| it.matches(&config.left_alone))
    {
        return Err(Error::Usage("--leave-alone matches no database; give it the file's name".to_owned()));
    }
    if config.target == Target::File {
        warn_of_neighbors(&checked.named);
    }
    Ok(checked)
}

/// Where `path` leads, also through a link whose target the program has yet to create.
fn behind_dangling_link(path: &Path) -> PathBuf {
    /// Linux's own limit, which ends a cycle.
    const LINKS_MAX: usize = 40;
    let follow = |path: &PathBuf| {
        let mut missing = path.ancestors().take_while(|folder| !folder.exists());
        let (link, target) = missing.find_map(|folder| Some((folder, folder.read_link().ok()?)))?;
        Some(link.with_file_name(target).components().chain(path.strip_prefix(link).ok()?.components()).collect())
    };
    // Without a final slash, which would follow the link.
    std::iter::successors(Some(path.components().collect()), follow).take(LINKS_MAX).last().unwrap_or_default()
}

/// Whether neither the file nor a mirror of it has anything.
pub(super) fn is_absent(file: &Path) -> bool {
    !file.metadata().is_ok_and(|file| file.len() > 0) && !has_stream(&OsFiles::default(), file)
}

fn require_databases(config: &Config, catalog: &dyn Catalog, named: &[Named]) -> Result<()> {
    for Named { url, file, .. } in named {
        if is_absent(file) && !holds_database(url, &config.options)? {
            return Err(empty::must_exist(url, file));
        }
    }
    let Target::Directory { excluded } = &config.target else { return Ok(()) };
    if let Ok(root) = config.path.canonicalize() {
        let found = Tree::new(OsFiles::default(), root, &Exclusions::plain(excluded)).scan(&|_| false)?;
        if !found.databases.is_empty() || !found.captured.is_empty() {
            return Ok(());
        }
    }
    let listing = outlast(&config.url, config.options.timeout, || catalog.list(&config.url))?;
    let has_database = listing.is_database
        || listing.catalogs.contains("")
        || listing.databases.iter().any(|name| !is_excluded(excluded, name.as_ref()));
    if has_database { Ok(()) } else { Err(empty::must_exist(&config.url, &config.path)) }
}

/// Names the databases beside the first file that nothing replicates.
fn warn_of_neighbors(named: &[Named]) {
    let files = OsFiles::default();
    let entries = named[0].file.parent().and_then(|parent| parent.read_dir().ok()).into_iter().flatten().flatten();
    let is_unprotected = |path: &PathBuf| {
        named.iter().all(|it| it.file != *path) && !has_stream(&files, path) && is_database(&files, path)
    };
    let neighbors = entries.take(NEIGHBORS_MAX).filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_file()));
    let others = neighbors.map(|entry| entry.path()).filter(is_unprotected);
    let others = Vec::from_iter(others.map(|path| path.display().to_string()));
    if !others.is_empty() {
        log!("warning: give a directory as PATH to protect these databases too: {}", names(&others));
    }
}
