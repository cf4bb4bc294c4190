//! The commands that take a file, a directory, or the URL of either.

use super::each::Page;
use super::files;
use super::renamed::without_old_names;
use super::subject::{Member, Prefer, Subject, guess_url, resolve, url_of};
use super::times::Window;
use super::{
    absolute, captured, connect_options, directory, each, history, remote, selection, status, verify, versions,
};
use crate::addresses::Operand;
use crate::exit::{self, Status};
use anyhow::Result;
use highwater_base::Millis;
use highwater_client::Nodes;
use highwater_client::code::Code;
use highwater_protect::counted;
use highwater_protect::names::stream_url;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

fn file_of(member: &Member) -> &Path {
    member.file.as_deref().expect("each member of a path has a file")
}

pub(super) fn status(operand: &Operand, check: bool, nodes: Option<&Nodes>, json: bool) -> Result<()> {
    // A directory's status also shows the paths that are no members.
    if operand.path.is_dir() {
        return directory::status(&operand.path, check, json);
    }
    if check && operand.is_whole_url() {
        return Err(remote::refuse_check());
    }
    // A lost file must fail the check, even if a stream has its name.
    if check {
        return status::run(&absolute(&operand.path)?, check, json);
    }
    let subject = resolve(operand, Prefer::Path, nodes)?;
    match &subject.path {
        Some(file) => status::run(file, check, json),
        None => remote::status(&subject, nodes, json),
    }
}

/// For a file that only `--files` protects: the URL of its directory, and its path there.
fn as_stored_file(path: &Path) -> Option<(String, PathBuf)> {
    let file = path.canonicalize().ok().filter(|file| file.is_file() && url_of(file).is_empty())?;
    file.ancestors().find_map(|root| {
        let url = highwater_protect::files::Status::of(root)?.url;
        Some((url, file.strip_prefix(root).ok()?.to_owned()))
    })
}

pub(super) fn history(
    operand: &Operand,
    limit: usize,
    until: Option<Millis>,
    nodes: Option<&Nodes>,
    json: bool,
) -> Result<()> {
    if let Some((directory, path)) = as_stored_file(&operand.path)
        && guess_url(&operand.url, nodes).is_none()
    {
        return versions::run(&OsString::from(directory).into(), &path, limit, until, nodes, json);
    }
    let subject = resolve(operand, Prefer::Url, nodes)?;
    if let Some((directory, path)) = selection::stored_as_file(&subject.url, None, nodes) {
        return versions::run(&OsString::from(directory).into(), &path, limit, until, nodes, json);
    }
    let database =
        |member: &Member, page: &mut Page| history::list(&member.url, limit, until, connect_options(nodes), page);
    let result = each::run_with_files(
        &subject,
        json,
        &database,
        Some(&|page| files::history(&subject.url, limit, until, nodes, page)),
    );
    let is_missing = !subject.is_directory && result.as_ref().is_err_and(|error| exit::is(error, Status::NotFound));
    if is_missing && let Some((directory, path)) = selection::split(&subject.url, nodes) {
        return versions::run(&OsString::from(directory).into(), &path, limit, until, nodes, json);
    }
    result
}

pub(super) fn retention(
    operand: &Operand,
    window: Option<Window>,
    yes: bool,
    nodes: Option<&Nodes>,
    json: bool,
) -> Result<()> {
    let advise = |error| {
        if window.is_some() && operand.path.is_dir() && exit::is(&error, Status::NotFound) {
            exit::with_advice(&error, "To set the window of later databases, start `protect` with --retention")
        } else {
            error
        }
    };
    let subject = resolve(operand, Prefer::Path, nodes).map_err(advise)?;
    if subject.is_directory && window.is_some() && !subject.members.is_empty() {
        eprintln!("highwater: this covers the databases that exist now; `protect --retention` also covers later ones");
        if subject.has_files {
            eprintln!(
                "highwater: the other files take the longest of these windows once `protect` is running. After a \
                 database was deleted, only `protect --retention` shortens theirs"
            );
        }
    }
    let Some(path) = &subject.path else {
        return remote::retention(&without_old_names(subject, nodes)?, window, yes, nodes, json);
    };
    let set_for_files = |window| files::set_retention(path, window, nodes);
    if subject.has_files && subject.members.is_empty() {
        return files::retention(&files::open(&subject.url, nodes)?, window, set_for_files, json);
    }
    each::run(&subject, json, &|member, page| {
        history::retention(&captured::bound(file_of(member)), window, connect_options(nodes), page)
    })
}

pub(super) fn snapshot(operand: &Operand, yes: bool, nodes: Option<&Nodes>, json: bool) -> Result<()> {
    let subject = resolve(operand, Prefer::Path, nodes)?;
    if subject.path.is_none() {
        return remote::snapshot(&without_old_names(subject, nodes)?, yes, nodes, json);
    }
    each::run(&subject, json, &|member, page| {
        history::snapshot(&captured::bound(file_of(member)), connect_options(nodes), page)
    })
}

pub(super) fn verify(operand: &Operand, url: Option<&str>, nodes: Option<&Nodes>, json: bool) -> Result<()> {
    let subject = resolve(operand, Prefer::Path, nodes)?;
    match (&subject.path, url) {
        (None, Some(_)) => {
            let text = "the first argument is a URL, but a file belongs here. Check the order of the arguments";
            Err(exit::with(Status::Wrong, text))
        }
        (None, None) => {
            let lost = subject.check_whole(nodes)?;
            remote::verify(&subject, nodes, json)?;
            match lost.len() {
                0 => Ok(()),
                count => {
                    Err(exit::with(Status::Differs, format!("the directory has lost {}", counted(count, "member"))))
                }
            }
        }
        (Some(_), url) => verify_path(&subject, url, nodes, json),
    }
}

fn verify_path(subject: &Subject, url: Option<&str>, nodes: Option<&Nodes>, json: bool) -> Result<()> {
    let database = |member: &Member, page: &mut Page| {
        let file = file_of(member);
        let url = match url {
            Some(url) if subject.is_directory => stream_url(url, &member.name),
            Some(url) => url.to_owned(),
            None if member.url.is_empty() => {
                return Err(exit::coded(Code::NotBound, format!("{} has no stream", file.display())));
            }
            None => member.url.clone(),
        };
        verify::run(file, &url, nodes, page)
    };
    each::run_with_files(
        subject,
        json,
        &database,
        Some(&|page| files::verify(subject, url.unwrap_or(&subject.url), nodes, page)),
    )
}
