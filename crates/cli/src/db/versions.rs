//! `highwater db history --only`: the versions of one file of a directory.

use super::failure::failure;
use super::selection::Only;
use super::subject::{Prefer, Subject, resolve};
use super::{connect_options, each, files, history, times};
use crate::addresses::Operand;
use crate::manage::{columns, text};
use crate::{exit, output};
use anyhow::Result;
use highwater_base::Millis;
use highwater_client::Nodes;
use highwater_client::code::Code;
use highwater_protect::files::{Stored, Version};
use highwater_sqlite::capture::DirectoryStream;
use serde_json::json;
use std::ffi::OsString;
use std::path::Path;

pub(super) fn run(
    operand: &Operand,
    typed: &Path,
    limit: usize,
    until: Option<Millis>,
    nodes: Option<&Nodes>,
    json: bool,
) -> Result<()> {
    let mut subject = resolve(operand, Prefer::Url, nodes)?;
    let mut below = None;
    if !subject.has_files
        && let Some((above, folder)) = super::selection::split(&subject.url, nodes)
        && !DirectoryStream::exists(&subject.url, &files::options(nodes)).map_err(exit::of)?
    {
        below = Some(Only::below(&folder, typed));
        subject = resolve(&OsString::from(above).into(), Prefer::Url, nodes)?;
    }
    let url = &subject.url.clone();
    if !subject.is_directory || url.is_empty() {
        let text = format!("--only needs a protected directory, and there is none at {}", operand.path.display());
        return Err(exit::coded(Code::NotFound, text));
    }
    let stored = if subject.has_files { Some(files::salvage(url, nodes)?) } else { None };
    let databases = subject.members.iter().map(|member| Path::new(&member.name));
    let paths = Vec::from_iter(databases.chain(stored.iter().flat_map(Stored::paths)));
    let wanted = below.map_or_else(|| Only::read(url, typed, nodes), Ok)?;
    for only in wanted.among(&paths, stored.as_ref())? {
        let until_ms = until.map_or(u64::MAX, |time| time.0);
        // One version is enough to show that this is the path.
        let versions = stored.as_ref().map(|stored| stored.versions(&only, limit.max(1), until_ms));
        let mut versions = versions.transpose().map_err(failure)?.unwrap_or_default();
        if versions.is_empty() && !subject.members.iter().any(|member| only.matches(&member.name)) {
            continue;
        }
        if let Some(damage) = stored.as_ref().and_then(Stored::damage) {
            eprintln!("highwater: warning: {damage}");
        }
        subject.members.retain(|member| only.matches(&member.name));
        let subject = Subject { has_files: !versions.is_empty(), ..subject };
        versions.truncate(limit);
        return each::run_with_files(
            &subject,
            json,
            &|member, page| history::list(&member.url, limit, until, connect_options(nodes), page),
            Some(&|page| print(&versions, page)),
        );
    }
    Err(exit::coded(Code::NotFound, format!("the history of {url} has no version of {}", typed.display())))
}

fn print(versions: &[Version], page: &mut each::Page) -> Result<()> {
    let time = |version: &Version| times::show(Some(Millis(version.time_ms)));
    if page.is_json {
        let entry = |it: &Version| json!({ "path": it.path, "time": time(it), "bytes": it.bytes, "deleted": it.bytes.is_none() });
        return page.set(&json!({ "versions": Vec::from_iter(versions.iter().map(entry)) }));
    }
    let row =
        |it: &Version| vec![text(&time(it)), it.bytes.map_or("deleted".to_owned(), output::bytes), it.path.clone()];
    columns(&["TIME", "SIZE", "PATH"], &Vec::from_iter(versions.iter().map(row)))
}
