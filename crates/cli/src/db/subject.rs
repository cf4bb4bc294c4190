//! Resolves the argument of a `db` command: a file, a directory, or the URL of either.

use super::failure::failure;
use super::local::disk;
use super::{absolute, captured, directory, holder, list, whole};
use crate::addresses::Operand;
use crate::exit::{self, Status};
use anyhow::Result;
use highwater_client::Nodes;
use highwater_client::code::Code;
use highwater_protect::inventory::Inventory;
use highwater_protect::names::stream_url;
use highwater_protect::ownership::owners_below;
use highwater_protect::record::FILES;
use highwater_sqlite::bind::bound_to;
use highwater_sqlite::capture::{Options, holds_database};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// How long a server may be silent if the argument is more likely a path.
const GUESS_TIMEOUT: Duration = Duration::from_secs(1);

/// What an argument such as `apps/shop` means if it could be both.
#[derive(Debug, Clone, Copy)]
pub(super) enum Prefer {
    Path,
    Url,
}

/// What an argument names.
pub(super) struct Subject {
    /// `None` if it is a URL.
    pub path: Option<PathBuf>,
    /// Empty for a path that has no stream, or whose databases share no URL.
    pub url: String,
    pub is_directory: bool,
    /// The directory's other files are protected too.
    pub has_files: bool,
    /// The databases of a directory, or the one database. That need not exist: the command says what is wrong with it.
    pub members: Vec<Member>,
}

pub(super) struct Member {
    /// The database's path in the directory. Empty if the argument names it.
    pub name: String,
    /// Empty for a file that has no stream.
    pub url: String,
    /// `None` if the argument is a URL.
    pub file: Option<PathBuf>,
}

impl Member {
    pub fn is_gone(&self) -> bool {
        self.file.as_deref().is_some_and(Inventory::is_gone)
    }
}

pub(super) fn resolve(operand: &Operand, prefer: Prefer, nodes: Option<&Nodes>) -> Result<Subject> {
    let Operand { path, url } = operand;
    let options = Options { nodes: nodes.cloned(), ..Options::default() };
    let as_url =
        || Ok(at_url(url, &options, list::warn_of_failure)?.unwrap_or_else(|| Subject::database(None, url.clone())));
    match prefer {
        _ if operand.is_whole_url() => as_url(),
        Prefer::Path if may_be_stream(path) => guess_url(url, nodes).map_or_else(|| at_path(path), Ok),
        Prefer::Path => at_path(path),
        Prefer::Url => match at_path(path) {
            Ok(local) if local.is_directory || !local.url.is_empty() => Ok(guess_url(url, nodes).unwrap_or(local)),
            _ => as_url(),
        },
    }
}

/// What is stored at the URL of an argument that is more likely a path.
pub(super) fn guess_url(url: &str, nodes: Option<&Nodes>) -> Option<Subject> {
    let options = Options { nodes: nodes.cloned(), timeout: GUESS_TIMEOUT, ..Options::default() };
    at_url(url, &options, |_, _| ()).ok().flatten()
}

/// Whether it looks like a stream's path, and cannot be a file's.
fn may_be_stream(path: &Path) -> bool {
    let lacks_folder = path.parent().is_some_and(|folder| !Path::new(".").join(folder).exists());
    path.is_relative() && path.extension().is_none() && lacks_folder
}

fn at_path(path: &Path) -> Result<Subject> {
    if !path.is_dir() {
        let file = absolute(path)?;
        let url = url_of(&file);
        return Ok(Subject::database(Some(file), url));
    }
    let root = path.canonicalize()?;
    let mut members = Vec::new();
    for file in directory::protected(&root)? {
        let name = file.strip_prefix(&root)?.to_string_lossy().into_owned();
        members.push(Member { name, url: url_of(&file), file: Some(file) });
    }
    members.retain(|member| !member.is_gone());
    let mut urls = members.iter().map(|member| member.url.strip_suffix(&stream_url("", &member.name)));
    let first = urls.next().flatten();
    let shared = if urls.all(|url| url == first) { first } else { None };
    let files_url = highwater_protect::files::Status::of(&root).map(|status| status.url);
    let has_files = files_url.is_some();
    if members.is_empty() && !has_files {
        eprintln!(
            "highwater: warning: {} has no database, and its files are left out. For those, name the whole protected directory",
            root.display()
        );
    }
    let url = files_url.unwrap_or_else(|| shared.unwrap_or_default().to_owned());
    Ok(Subject { path: Some(root), url, is_directory: true, has_files, members })
}

pub(super) fn url_of(file: &Path) -> String {
    bound_to(&*disk(), &captured::bound(file)).ok().flatten().map(|binding| binding.url).unwrap_or_default()
}

/// `None` if no database is known to be at or below it.
fn at_url(url: &str, options: &Options, on_unlisted: fn(&str, &anyhow::Error)) -> Result<Option<Subject>> {
    let holder = holder::of(url, options.nodes.as_ref());
    holder.contact()?;
    // Before the listing, which a key for one stream may not read.
    match holds_database(url, options).map_err(exit::of) {
        Ok(true) if list::is_catalog(url, options.nodes.as_ref())? => {}
        Ok(true) => return Ok(Some(Subject::database(None, url.to_owned()))),
        Err(error) if exit::is(&error, Status::Later) => return Err(error),
        Ok(false) | Err(_) => {}
    }
    let mut listing = match list::below(url, options.nodes.clone()) {
        Ok(below) if below.is_database => return Ok(Some(Subject::database(None, url.to_owned()))),
        Ok(below) if below.is_directory() => below.into_listing(),
        Err(error) if exit::is(&error, Status::Later) => return Err(error),
        Err(error) if exit::is(&error, Status::Wrong) && !holder.has_server() => return Err(error),
        Err(error) => {
            on_unlisted(url, &error);
            return Ok(None);
        }
        Ok(_) => return Ok(None),
    };
    let url = url.trim_end_matches('/');
    let owners = owners_below(url, &listing, options).map_err(failure)?;
    for other in owners.iter().filter(|owner| owner.is_directory) {
        eprintln!("highwater: {} is another protected directory, and is left out", stream_url(url, &other.name));
        listing.databases.retain(|name| !Path::new(name).starts_with(&other.name));
    }
    let member = |name: String| Member { url: stream_url(url, &name), name, file: None };
    let members = Vec::from_iter(listing.databases.into_iter().map(member));
    let has_files = listing.catalogs.contains("");
    Ok((has_files || !members.is_empty()).then(|| Subject {
        path: None,
        url: url.to_owned(),
        is_directory: true,
        has_files,
        members,
    }))
}

impl Subject {
    fn database(path: Option<PathBuf>, url: String) -> Self {
        let members = vec![Member { name: String::new(), url: url.clone(), file: path.clone() }];
        Self { path, url, is_directory: false, has_files: false, members }
    }

    /// `None` unless a directory is stored at `url`.
    pub fn directory_at(url: &str, options: &Options) -> Result<Option<Self>> {
        Ok(at_url(url, options, list::warn_of_failure)?.filter(|subject| subject.is_directory))
    }

    /// As [`whole::check`], if it is a directory with a URL.
    pub fn check_whole(&self, nodes: Option<&Nodes>) -> Result<BTreeSet<String>> {
        if !self.is_directory || self.url.is_empty() {
            return Ok(BTreeSet::new());
        }
        let names = self.members.iter().map(|member| member.name.as_str()).chain(self.has_files.then_some(FILES));
        whole::check(&self.url, &names.map(str::to_owned).collect(), nodes)
    }

    /// For a command that changes a stream and leaves the files alone, which a path would not suggest.
    pub fn require_url(self) -> Result<Self> {
        let Some(path) = &self.path else { return Ok(self) };
        let advice = match &self.members[..] {
            [first, ..] if self.url.is_empty() => format!("Its databases have several, such as {}", first.url),
            _ => format!("Its URL is {}", self.url),
        };
        let text = format!("this command takes a URL, and {} is a path. {advice}", path.display());
        Err(exit::coded(Code::NotFound, text))
    }

    /// Has the operator type the last part of the URL.
    pub fn confirm(&self, action: &str) -> Result<()> {
        let name = self.url.trim_end_matches('/').rsplit('/').next().unwrap_or_default();
        crate::confirm::by_typing(&format!("Type {name} to {action}:"), name, "nothing was changed")
    }
}
