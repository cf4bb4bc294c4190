//! `highwater restore --database` with the path of a directory whose files are protected.

use super::unfinished::Unfinished;
use super::{Rebuild, RestoreArguments, Source, TemporaryServer, directory, item};
use crate::db::files::{options, print_problems};
use crate::{addresses, output};
use anyhow::{Context as _, Result};
use highwater_client::Nodes;
use highwater_protect::counted;
use highwater_protect::files::{LastCommits, Stored};
use highwater_protect::names::file_name;
use highwater_sqlite::capture::CatalogStream;
use highwater_sqlite::replicator::ConnectOptions;
use serde_json::json;
use std::path::{Path, PathBuf};

/// A catalog in a backup.
pub(super) struct Files {
    stored: Stored,
    lacking: Vec<String>,
    _server: TemporaryServer,
}

impl Files {
    /// `None` unless the stream is known to be a catalog.
    pub fn open(name: &str, scratch: &Path, arguments: &RestoreArguments) -> Option<Result<Self>> {
        let scratch = &tempfile::tempdir_in(scratch).ok()?.keep();
        let source = Source::open(&arguments.backup, &arguments.point, arguments.except_damaged).ok()?;
        let (server, lacking) = Rebuild { name, file: PathBuf::new(), scratch, arguments }.serve(&source).ok()?;
        let client = ConnectOptions { client: server.client_options(), nodes: Some(Nodes::default()) };
        let options = options(None);
        let stream =
            CatalogStream::with_client(&addresses::stream_url(name, &server.url), client, options.timeout).ok()?;
        if stream.is_catalog().ok()? != Some(true) {
            return None;
        }
        let stored = Stored::through(stream, &options).transpose()?;
        Some(stored.map(|stored| Self { stored, lacking, _server: server }).map_err(Into::into))
    }

    pub fn restore(self, name: &str, scratch: &Path, arguments: &RestoreArguments) -> Result<()> {
        let Self { mut stored, mut lacking, _server } = self;
        let mut members = directory::members(name, scratch, arguments)?;
        members.retain(|member| !stored.is_deleted(&file_name(member)));
        // The commits of the others decide about those.
        members.sort_by_key(|member| stored.may_return(&file_name(member)));
        let url = arguments.into.as_ref().map(|into| addresses::stream_url(into, arguments.url.trim_end_matches('/')));
        let copying = url.map(|url| stored.begin_copy(&url)).transpose().context("nothing was restored")?;
        let unfinished = Unfinished::begin(arguments)?;
        let (mut pages, mut commits) = (Vec::new(), LastCommits::default());
        let mut databases = Vec::new();
        for member in &members {
            if stored.stays_deleted(&file_name(member), &commits) {
                continue;
            }
            databases.push(file_name(member));
            commits.leave_out(&file_name(member));
            match directory::restore((name, member), Some(&mut commits), scratch, arguments) {
                Ok((page, losses)) => {
                    pages.push(page);
                    lacking.extend(losses);
                }
                Err(error) => lacking.push(format!("{member} is not restored: {error:#}")),
            }
        }
        stored.follow_commits(&commits);
        if let Some(copying) = copying {
            copying.finish(&stored).context("the other files were not restored")?;
        }
        unfinished.finish()?;
        if let Some(root) = &arguments.to {
            let report = stored.restore(root, Path::new(""), &Vec::from_iter(databases.iter().map(String::as_str)))?;
            print_problems(&report);
            if let count @ 1.. = report.problems.len() + report.pending.len() {
                lacking
                    .push(format!("{} could not be restored, or only in an earlier version", counted(count, "path")));
            }
            if arguments.json {
                output::json(&json!({ "databases": pages, "files": report }))?;
            } else {
                println!("{} holds {} of {name}", root.display(), counted(report.paths, "other path"));
            }
        }
        item::report(lacking)
    }
}
