//! `highwater restore --database` with the path of a protected directory.

use super::unfinished::Unfinished;
use super::{Rebuild, Rebuilt, disk, push};
use crate::exit::{self, Status};
use crate::restore::arguments::RestoreArguments;
use crate::restore::item;
use crate::restore::source::{Source, failure};
use crate::{addresses, output};
use anyhow::{Result, ensure};
use highwater_node::backup::streams_below;
use highwater_protect::files::LastCommits;
use highwater_protect::names::file_name;
use highwater_sqlite::batch::CONTENT_TYPE;
use highwater_sqlite::capture::DirectoryStream;
use serde_json::{Value, json};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

/// The paths of its databases' streams, relative to `directory`.
pub(super) fn members(directory: &str, scratch: &Path, arguments: &RestoreArguments) -> Result<Vec<String>> {
    let source = Source::open(&arguments.backup, &arguments.point, arguments.except_damaged)?;
    let indexes = tempfile::tempdir_in(scratch)?;
    let streams = streams_below(source.reader(), &disk(), indexes.path(), directory).map_err(failure)?;
    let databases = streams.iter().filter(|(_, content_type)| *content_type == CONTENT_TYPE);
    let mut members = Vec::from_iter(databases.map(|(path, _)| path.clone()));
    for other in streams.keys().filter_map(|path| path.strip_suffix(DirectoryStream::SUFFIX)) {
        eprintln!("highwater: {directory}/{other} is another protected directory, and is left out");
        members.retain(|path| !Path::new(path).starts_with(other));
    }
    Ok(members)
}

/// A database that fails does not stop the others.
pub(super) fn run(directory: &str, members: &[String], scratch: &Path, arguments: &RestoreArguments) -> Result<()> {
    let mut pages = Vec::new();
    let mut lacking = Vec::new();
    let unfinished = Unfinished::begin(arguments)?;
    for member in members {
        match restore((directory, member), None, scratch, arguments) {
            Ok((page, losses)) => {
                pages.push(page);
                lacking.extend(losses);
            }
            Err(error) => lacking.push(format!("{member} is not restored: {error:#}")),
        }
    }
    unfinished.finish()?;
    if pages.is_empty() {
        return Err(exit::with(Status::Failed, lacking.join("\n")));
    }
    if arguments.json && arguments.to.is_some() {
        output::json(&json!({ "databases": pages }))?;
    }
    item::report(lacking)
}

/// Beside files, it has no commit after the point that those are from, and adds its last one to `commits`.
pub(super) fn restore(
    (directory, member): (&str, &str),
    commits: Option<&mut LastCommits>,
    scratch: &Path,
    arguments: &RestoreArguments,
) -> Result<(Value, Vec<String>)> {
    // The name becomes a file's, and must stay inside its directory.
    ensure!(member.split('/').all(|part| !["", ".", ".."].contains(&part)), "it is no file name");
    let scratch = tempfile::tempdir_in(scratch)?;
    let root = arguments.to.clone().unwrap_or_else(|| scratch.path().join("restored"));
    let file = std::path::absolute(root.join(file_name(member)))?;
    // The files do not get their recorded modes.
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(file.parent().unwrap_or(&root))?;
    let name = format!("{directory}/{member}");
    let rebuild = Rebuild { name: &name, file, scratch: scratch.path(), arguments };
    let Rebuilt { source, commit, contents, lacking, .. } = if commits.is_some() {
        rebuild.at_end_of(Source::open(&arguments.backup, &arguments.point, arguments.except_damaged)?)?
    } else {
        rebuild.run()?
    };
    if let Some(commits) = commits {
        let last = contents.as_ref().and_then(|it| it.last.as_ref());
        commits.add(&file_name(member), commit, last.and_then(|last| last.time_ms));
    }
    if let Some(into) = &arguments.into {
        let url = addresses::stream_url(into, arguments.url.trim_end_matches('/'));
        push(&rebuild.file, &addresses::below(&url, member), contents, arguments)?;
    } else if !arguments.json {
        println!("{} holds commit {commit} of {name}", rebuild.file.display());
    }
    Ok((json!({ "path": rebuild.file, "commit": commit, "other_writers": source.other_writers() }), lacking))
}
