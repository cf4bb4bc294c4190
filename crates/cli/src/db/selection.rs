//! What a stored directory had at one time, for the commands that restore or list it.

use super::failure::failure;
use super::holder::{self, Below};
use super::names::stream_url;
use super::{files, last_commits, renamed, whole};
use crate::exit::{self, Status};
use anyhow::Result;
use highwater_api::databases::Database;
use highwater_base::Millis;
use highwater_client::Nodes;
use highwater_client::code::{Code, Coded as _};
use highwater_protect::files::{PathKind, Selector, Stored};
use highwater_protect::record::{self, FILES};
use highwater_sqlite::capture::{DirectoryAccess, Options, StreamEnd, WriterRecord, key_flag, quoted};
use percent_encoding::percent_decode_str;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

pub(super) const WITHOUT_ROOT: &str = "a root is lost, so the latest changes may be missing";

/// The part of a directory that a command names.
pub(super) struct Only {
    pub typed: PathBuf,
    /// The first one that matches anything counts.
    pub readings: Vec<Selector>,
}

impl Only {
    /// `typed` may begin with the directory's own path.
    pub fn read(url: &str, typed: &Path, nodes: Option<&Nodes>) -> Result<Self> {
        let mut recorded = None;
        if !typed.as_os_str().is_empty() {
            recorded = record::read(url, &files::options(nodes)).map_err(failure)?.directory;
        }
        let is_own = |path: &&Path| highwater_protect::files::Status::of(path).is_some_and(|status| status.url == url);
        let local = typed.ancestors().find(is_own);
        let own_paths = Vec::from_iter(recorded.iter().map(Path::new).chain(local));
        Ok(Self { typed: typed.to_owned(), readings: Selector::readings(typed, &own_paths) })
    }

    /// For a URL that leads to `folder` inside a directory.
    pub fn below(folder: &Path, typed: &Path) -> Self {
        let place = |inner| Selector::Below { folder: folder.to_owned(), inner: Box::new(inner) };
        Self {
            typed: folder.iter().chain(typed.strip_prefix("/").unwrap_or(typed)).collect(),
            readings: Selector::readings(typed, &[]).into_iter().map(place).collect(),
        }
    }

    pub fn is_everything(&self) -> bool {
        self.readings[0] == Selector::Path(PathBuf::new())
    }

    /// The readings that remain if these paths are stored. A folder inside the directory may have the directory's own
    /// name, and its deleted file must not pass for the root's.
    pub fn among(&self, paths: &[&Path], files: Option<&Stored>) -> Result<Vec<Selector>> {
        let literal = Selector::readings(&self.typed, &[]);
        if self.readings.iter().all(|reading| literal.contains(reading) || matches!(reading, Selector::Below { .. })) {
            return Ok(self.readings.clone());
        }
        for inner in &literal {
            let versions = files.map(|files| files.versions(inner, 1, u64::MAX)).transpose().map_err(failure)?;
            if paths.iter().any(|path| inner.matches(path)) || !versions.unwrap_or_default().is_empty() {
                return Ok(literal);
            }
        }
        Ok(self.readings.clone())
    }

    pub fn not_found(&self, url: &str, at: Option<Millis>) -> anyhow::Error {
        let advice = if at.is_some() { " at that time" } else { ". If it was deleted, add --at" };
        let (place, key) = (quoted(url), key_flag(url));
        let text =
            format!("{url} has no {}{advice}. `highwater ls {place}{key}` lists the paths", self.typed.display());
        exit::coded(Code::NotFound, text)
    }
}

pub(super) struct Selection {
    pub only: Selector,
    /// Some may have had no commit yet.
    pub databases: Vec<(String, Database)>,
    pub files: Option<Stored>,
    /// The time of the databases that belong to these files.
    pub at: Option<Millis>,
    /// The members of which nothing can be read.
    pub lost: BTreeSet<String>,
    /// Without a time, the names whose databases the program has renamed, and where their streams end.
    pub old_names: BTreeMap<String, StreamEnd>,
    /// The time is that of the last state without a pending file.
    pub is_last_whole: bool,
    pub uploads: Uploads,
    /// Why all that is selected may still not be one state of the directory.
    pub doubt: Option<&'static str>,
    /// The mode and the owner of the directory itself.
    pub access: Option<DirectoryAccess>,
}

/// The selected members whose first upload is not known to have ended. They existed before it, so any time may lack them.
#[derive(Default)]
pub(super) struct Uploads(BTreeSet<String>);

impl Uploads {
    /// Names and returns those of which nothing is stored. Each of the `databases` that has no commit must be described.
    pub fn report_unfinished(mut self, databases: &[(String, Database)]) -> BTreeSet<String> {
        for (name, _) in databases.iter().filter(|(_, database)| existed(database, None)) {
            self.0.remove(name);
        }
        for member in &self.0 {
            whole::warn_of_first_upload(member);
        }
        self.0
    }
}

impl Selection {
    /// Names what it leaves out.
    pub fn read(url: &str, mut below: Below, only: &Only, at: Option<Millis>, nodes: Option<&Nodes>) -> Result<Self> {
        let (record, listed) = (record::read(url, &files::options(nodes)).map_err(failure)?, below.members());
        let mut selection = Self {
            only: only.readings[0].clone(),
            databases: Vec::new(),
            files: None,
            at,
            lost: whole::check_record(url, &record, &listed, nodes)?,
            old_names: BTreeMap::new(),
            is_last_whole: false,
            uploads: Uploads::default(),
            doubt: None,
            access: record.access,
        };
        if at.is_none() && record::unfinished_rollback(url, &record).is_some() {
            selection.doubt = Some("the directory is in the middle of a rollback or an adoption");
        }
        if below.has_files() {
            selection.read_files(url, only, nodes)?;
        }
        // The files may have chosen an earlier time for the databases.
        if let Some(at) = selection.at {
            whole::warn_if_mixed(&record, at);
        }
        let databases = below.databases.iter().map(|(name, _)| name).chain(&selection.lost).map(Path::new);
        let paths = Vec::from_iter(databases.chain(selection.files.iter().flat_map(Stored::paths)));
        if let Some(reading) = only
            .among(&paths, selection.files.as_ref())?
            .into_iter()
            .find(|it| paths.iter().any(|path| it.matches(path)))
        {
            selection.only = reading;
        }
        selection.lost.retain(|member| member == FILES || selection.only.matches(member));
        for other in below.catalogs.iter().filter(|other| !other.is_empty()) {
            eprintln!("highwater: warning: {other} has files, which only a restore of its own URL brings back");
        }
        for (name, database) in &mut below.databases {
            let is_wanted = database.error.is_some() && selection.only.matches(&*name);
            if is_wanted && whole::read_without_root(&stream_url(url, name), nodes) {
                database.error = None;
                selection.doubt = Some(WITHOUT_ROOT);
            }
        }
        selection.choose_databases(url, &mut below, nodes)?;
        selection.find_lost_histories(&record, &mut below);
        selection.find_uploads(&record, &listed, &below);
        if at.is_some() && selection.files.is_none() && !selection.lost.contains(FILES) {
            let has_database = below.databases.iter().any(|(_, database)| existed(database, at));
            let is_unfinished =
                !selection.uploads.0.is_empty() && !below.databases.iter().any(|(_, it)| existed(it, None));
            if !has_database && !is_unfinished && selection.lost.is_empty() && only.is_everything() {
                return Err(exit::with(Status::Wrong, format!("nothing was stored at {url} by that time")));
            }
            if below.has_files() && !selection.uploads.0.contains(FILES) {
                eprintln!("highwater: warning: the other files were not protected at that time");
            }
        }
        Ok(Self { databases: below.databases, ..selection })
    }

    /// A member that was uploaded again only seems to have been created after the time.
    fn find_lost_histories(&mut self, record: &WriterRecord, below: &mut Below) {
        if self.at.is_none() {
            return;
        }
        let names = &record.lost_history;
        if names.contains(FILES) && below.has_files() && self.files.is_none() && self.lost.insert(FILES.to_owned()) {
            eprintln!("highwater: warning: the other files have lost their history of that time, and are left out");
        }
        for (name, _) in below.databases.extract_if(.., |(name, it)| names.contains(name) && !existed(it, self.at)) {
            eprintln!("highwater: warning: {name} has lost its history of that time, and is left out");
            self.lost.insert(name);
        }
    }

    /// Of the `listed` members, `chosen` has those that a restore gives. The program has deleted or renamed the others.
    fn find_uploads(&mut self, record: &WriterRecord, listed: &BTreeSet<String>, chosen: &Below) {
        let chosen = chosen.members();
        let is_wanted = |name: &&String| {
            let is_unlisted = !listed.contains(*name) && self.only.matches(name) && !self.lost.contains(*name);
            !name.is_empty() && (chosen.contains(*name) || is_unlisted)
        };
        let databases = Vec::from_iter(record.transfers.iter().filter(is_wanted).cloned());
        self.uploads.0.extend(databases);
        // A name that selects a database needs no file.
        let is_database = |name: &String| !name.is_empty() && self.only == Selector::Path(name.into());
        if chosen.iter().any(is_database) {
            self.uploads.0.remove(FILES);
        }
    }

    fn read_files(&mut self, url: &str, only: &Only, nodes: Option<&Nodes>) -> Result<()> {
        let mut latest = Stored::salvage(url, &files::options(nodes));
        if latest.as_ref().is_err_and(|error| error.kind() == Code::Rejected) && whole::read_without_root(url, nodes) {
            self.doubt = Some(WITHOUT_ROOT);
            latest = Stored::salvage(url, &files::options(nodes));
        }
        if latest.as_ref().is_ok_and(|latest| latest.as_ref().is_some_and(files::is_unfinished)) {
            self.uploads.0.insert(FILES.to_owned());
        }
        let damage = match (latest, self.at) {
            // Nothing can stand in for the catalog's root, which costs no database.
            (Err(error), _) if error.kind() == Code::Rejected => error,
            (Ok(Some(latest)), Some(time)) => {
                self.is_last_whole = latest.contents().whole_time_ms == Some(time.0);
                // A path that is asked for is given whenever it was stored at that time.
                let past = if only.is_everything() { latest.at(time.0) } else { latest.with_returned_at(time.0) };
                match past {
                    Err(error) if error.kind() == Code::Damaged => error,
                    past => {
                        if let Some((past, time_ms)) = past.map_err(failure)? {
                            whole::warn_if_earlier(Millis(time_ms), time);
                            whole::warn_if_ambiguous(&past);
                            self.files = Some(past);
                            self.at = Some(Millis(time_ms));
                        }
                        return Ok(());
                    }
                }
            }
            (latest, _) => {
                self.files = latest.map_err(failure)?;
                return Ok(());
            }
        };
        eprintln!("highwater: the other files: {damage}");
        self.lost.insert(FILES.to_owned());
        Ok(())
    }

    fn choose_databases(&mut self, url: &str, below: &mut Below, nodes: Option<&Nodes>) -> Result<()> {
        let Self { only, files, at, old_names, .. } = self;
        below.databases.retain(|(name, _)| only.matches(name) && !files.as_ref().is_some_and(|it| it.is_deleted(name)));
        if let Some(files) = files.as_ref().filter(|files| below.databases.iter().any(|it| files.may_return(&it.0))) {
            let last = last_commits::read(url, nodes)?;
            below.databases.retain(|(name, _)| !files.stays_deleted(name, &last));
        }
        let vacant = if at.is_some() {
            renamed::old_names(url, *at, nodes)?
        } else {
            *old_names = renamed::vacant_now(url, nodes)?;
            old_names.keys().cloned().collect()
        };
        for name in vacant {
            // `--only` can still ask for it by name.
            if *only != Selector::Path(PathBuf::from(&name)) && only.matches(&name) {
                eprintln!("highwater: {name} is left out, because the program has renamed it");
                below.databases.retain(|(other, _)| *other != name);
            }
        }
        // A description can download as much as the restore itself.
        if at.is_some() || has_clash(below) {
            holder::of(url, nodes).describe(&mut below.databases);
        }
        for name in displaced(below, *at) {
            eprintln!("highwater: warning: {name} is left out, because a later database or folder has taken its name");
            below.databases.retain(|(other, _)| *other != name);
        }
        Ok(())
    }
}

/// If `url` leads into a directory's files, that directory's URL and the path in it.
pub(super) fn split<'a>(url: &'a str, nodes: Option<&Nodes>) -> Option<(&'a str, PathBuf)> {
    let options = Options { timeout: Duration::ZERO, ..files::options(nodes) };
    let (directory, rest) = record::files_above(url.trim_end_matches('/'), &options)?;
    Some((directory, OsString::from_vec(percent_decode_str(rest).collect()).into()))
}

/// The URL of the directory whose catalog counts the database at `url` as deleted.
pub(super) fn deleted_from<'a>(url: &'a str, nodes: Option<&Nodes>) -> Option<&'a str> {
    let (directory, path) = split(url, nodes)?;
    let (name, options) = (path.to_str()?, Options { timeout: Duration::ZERO, ..files::options(nodes) });
    // The list of the files can be long, and a current database needs none of it.
    let is_member = record::read(directory, &options).ok()?.members.contains(name);
    (!is_member && Stored::open(directory, &options).ok()??.is_deleted(name)).then_some(directory)
}

/// Like [`split`], if that path is among the other files at this time. A database that has had its name keeps its stream
/// at `url`, and must not pass for it. If nothing has taken that name, it warns.
pub(super) fn stored_as_file<'a>(
    url: &'a str,
    at: Option<Millis>,
    nodes: Option<&Nodes>,
) -> Option<(&'a str, PathBuf)> {
    let (directory, path) = split(url, nodes)?;
    let options = Options { timeout: Duration::ZERO, ..files::options(nodes) };
    // The list of the files can be long, and a current database needs none of it.
    if at.is_none() && record::read(directory, &options).ok()?.members.contains(path.to_str()?) {
        return None;
    }
    let mut stored = Stored::open(directory, &options).ok()??;
    if let Some(time) = at {
        stored = stored.with_returned_at(time.0).ok()??.0;
    }
    let is_deleted = stored.is_deleted(&path.to_string_lossy());
    let Some(first) = stored.list(&Selector::Path(path.clone())).next() else {
        if is_deleted {
            eprintln!("highwater: warning: {} was deleted or renamed, and only its history is left", path.display());
        }
        return None;
    };
    // Any other folder may be a protected directory of its own.
    let is_hidden = first.kind != PathKind::Folder || is_deleted;
    (is_hidden && path == Path::new(&first.path)).then_some((directory, path))
}

/// Whether one database has the name of another's folder.
fn has_clash(below: &Below) -> bool {
    let names = BTreeSet::from_iter(below.databases.iter().map(|(name, _)| Path::new(name)));
    names.iter().any(|name| name.ancestors().skip(1).any(|folder| names.contains(folder)))
}

/// A stream outlives its database, so a name can have been both a database and a folder of databases. Returns the
/// databases of whichever was written earlier, as a start of `protect` decides it.
fn displaced(below: &Below, at: Option<Millis>) -> Vec<String> {
    let last_commit_ms = |database: &Database| database.contents.as_ref()?.last.as_ref()?.time_ms;
    let existing = below.databases.iter().filter(|(_, database)| existed(database, at));
    let times = Vec::from_iter(existing.map(|(name, database)| (name, last_commit_ms(database))));
    let mut displaced = Vec::new();
    for (name, time_ms) in &times {
        let folder = format!("{name}/");
        let inside = Vec::from_iter(times.iter().filter(|(other, _)| other.starts_with(&folder)));
        if inside.iter().any(|(_, other_ms)| other_ms >= time_ms) {
            displaced.push((*name).clone());
        } else {
            displaced.extend(inside.into_iter().map(|(other, _)| (*other).clone()));
        }
    }
    displaced
}

/// `false` only if its first commit is known to be later. History that retention has removed is an error instead.
pub(super) fn existed(database: &Database, at: Option<Millis>) -> bool {
    let Some(contents) = &database.contents else { return true };
    let first_ms = contents.oldest.as_ref().filter(|oldest| oldest.commit <= 1).and_then(|first| first.time_ms);
    contents.last.is_some() && first_ms.zip(at).is_none_or(|(first_ms, at)| first_ms <= at.0)
}
