//! `highwater restore --database`.

mod directory;
mod files;
mod later;
mod unfinished;

use super::arguments::RestoreArguments;
use super::item::{self, REPEATABLE, SCRATCH_PREFIX};
use super::source::Source;
use super::temporary_server::TemporaryServer;
use crate::db::arguments::DbCommand;
use crate::exit::{self, Status};
use crate::manage::segment;
use crate::output::{self, Progress};
use crate::{addresses, db, offsite, response, scratch};
use anyhow::{Context as _, Result};
use highwater_api::databases::{Contents, Database};
use highwater_base::Millis;
use highwater_client::{Nodes, Options};
use highwater_disk::{Disk, OsDisk};
use highwater_node::backup::Item;
use highwater_sqlite::bind::BindOptions;
use highwater_sqlite::outbox::detect::file_may_have_outbox;
use highwater_sqlite::replicator::{self, ConnectOptions, StreamError};
use highwater_sqlite::restore::{RestoreMode, RestoreProgress, restore_as};
use highwater_sqlite::settings;
use later::Search;
use serde_json::json;
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const UNFINISHED: &str = "if an unfinished restore has created the new database, delete that before the next attempt";

/// A database that is rebuilt into `file`.
struct Rebuild<'a> {
    name: &'a str,
    file: PathBuf,
    scratch: &'a Path,
    arguments: &'a RestoreArguments,
}

struct Rebuilt {
    source: Source,
    commit: u64,
    /// What the backup's stream says of itself, unless that is damaged.
    contents: Option<Contents>,
    /// The time of its state, unless that is the backup's.
    as_of: Option<Millis>,
    lacking: Vec<String>,
}

pub(super) fn run(name: &str, arguments: &RestoreArguments) -> Result<()> {
    let scratch = scratch::directory(SCRATCH_PREFIX, if arguments.into.is_some() { UNFINISHED } else { REPEATABLE })?;
    let file = match &arguments.to {
        Some(to) => std::path::absolute(to)?,
        None => scratch.path().join("restored.db"),
    };
    let rebuild = Rebuild { name, file, scratch: scratch.path(), arguments };
    let Rebuilt { source, commit, contents, as_of, lacking } = match rebuild.run() {
        Err(error) if exit::is(&error, Status::NotFound) => {
            return match directory::members(name, scratch.path(), arguments) {
                Ok(members) if !members.is_empty() => directory::run(name, &members, scratch.path(), arguments),
                Err(cause) if !exit::is(&cause, Status::NotFound) => {
                    Err(error.context(format!("cannot look for databases below {name} ({cause:#})")))
                }
                _ => Err(error),
            };
        }
        Err(error) => {
            let Some(files) = files::Files::open(name, scratch.path(), arguments) else { return Err(error) };
            return files?.restore(name, scratch.path(), arguments);
        }
        Ok(rebuilt) => rebuilt,
    };
    if let Some(to) = &arguments.to {
        let as_of = as_of.map(|time| output::time(time.0));
        item::print_file(&source, (name, to), as_of, json!({ "commit": commit }), arguments)?;
    }
    if let Some(into) = &arguments.into {
        let url = addresses::stream_url(into, arguments.url.trim_end_matches('/'));
        push(&rebuild.file, &url, contents, arguments)?;
    }
    item::report(lacking)
}

impl Rebuild<'_> {
    fn run(&self) -> Result<Rebuilt> {
        let RestoreArguments { backup, point, except_damaged, .. } = self.arguments;
        let unreached = match self.through_later_point() {
            Ok(Some(rebuilt)) => return Ok(rebuilt),
            Ok(None) => None,
            Err(error) if exit::is(&error, Status::Later) => return Err(error),
            Err(error) => Some(error),
        };
        let source = Source::open(backup, point, *except_damaged)?;
        let mut rebuilt = self.at_end_of(source)?;
        // Only a point of that very time is known to have every commit up to it.
        let early_point = rebuilt.source.point().filter(|found| Some(found.time) != point.at);
        match (unreached, early_point.filter(|_| point.at.is_some())) {
            (Some(error), Some(found)) => rebuilt.lacking.push(format!(
                "{} is restored as of {found}, and lacks any later commits, because no later point reaches --at: {error:#}",
                self.name
            )),
            // An idle server writes no points, so this need not be a loss.
            (None, Some(found)) => eprintln!(
                "highwater: {} is restored as of {found}. No later point shows whether it had further commits before --at",
                self.name
            ),
            (_, None) => {}
        }
        Ok(rebuilt)
    }

    /// The last point up to `--at` can be an hour early. Later ones have the commits in between, with their times.
    fn through_later_point(&self) -> Result<Option<Rebuilt>> {
        let RestoreArguments { backup, point, .. } = self.arguments;
        let Some(at) = point.at else { return Ok(None) };
        let Some(bucket) = offsite::open_if_bucket(backup, &point.key)? else { return Ok(None) };
        let search = Search { bucket: &bucket, name: self.name, at, scratch: self.scratch };
        let Some(mut found) = search.run()? else { return Ok(None) };
        let mut replayed = self.replay(&found.temporary, RestoreMode::At(at)).0;
        if matches!(replayed, Err(StreamError::Damaged { .. }))
            && let Some(newest) = search.newest_copy(&found)
        {
            found = newest;
            replayed = self.replay(&found.temporary, RestoreMode::At(at)).0;
        }
        let commit = replayed.map_err(exit::of)?;
        if let Source::Bucket(selected) = &mut found.source {
            let points = bucket.points().map_err(offsite::failure)?;
            (selected.line_changes, selected.other_writers) =
                offsite::line_changes::report(&bucket, &points, &selected.point, point);
        }
        let contents = self.describe(&found.temporary);
        Ok(Some(Rebuilt { source: found.source, commit, contents, as_of: Some(at), lacking: Vec::new() }))
    }

    fn describe(&self, temporary: &TemporaryServer) -> Option<Contents> {
        let mut listed = temporary.admin().ok()?.get(&format!("/v1/databases?path={}", segment(self.name))).ok()?;
        response::parse::<Database>(&listed["databases"].get_mut(0)?.take()).ok()?.contents
    }

    /// The last commit that `source` has, or with `--except-damaged` the last one that is intact.
    fn at_end_of(&self, source: Source) -> Result<Rebuilt> {
        let (name, except_damaged) = (self.name, self.arguments.except_damaged);
        let (temporary, mut lacking) = self.serve(&source)?;
        let commit = match self.replay(&temporary, RestoreMode::Detached) {
            (Err(StreamError::Damaged { .. }), Some(intact)) => {
                let text = format!("{name} is damaged in this backup after commit {intact}");
                if !except_damaged {
                    let advice = "Choose another backup, or pass --except-damaged to restore that commit";
                    return Err(exit::with(Status::Differs, format!("{text}. {advice}")));
                }
                lacking.push(format!("{text}; later commits are not restored"));
                self.replay(&temporary, RestoreMode::Commit(intact)).0.map_err(exit::of)?
            }
            (Err(StreamError::Damaged { .. }), None) => {
                let text = format!("{name} is damaged in this backup, and has no intact commit. Choose another backup");
                return Err(exit::with(Status::Differs, text));
            }
            (replayed, _) => replayed.map_err(exit::of)?,
        };
        Ok(Rebuilt { source, commit, contents: self.describe(&temporary), as_of: None, lacking })
    }

    /// Also returns what the backup lacks of the database's group. Damage to the stream itself matters only if a
    /// replay meets it, since a snapshot needs nothing older.
    fn serve(&self, source: &Source) -> Result<(TemporaryServer, Vec<String>)> {
        let data = &self.scratch.join("data");
        let mut losses = item::extract(source, Item::Stream(self.name.to_owned()), self.name, data)?;
        losses.retain(item::is_of_partition);
        let lacking = item::accept_losses(self.name, &losses, self.arguments.except_damaged)?;
        Ok((TemporaryServer::serve(data)?, Vec::from_iter(lacking)))
    }

    /// Returns the commit that the file has. Also returns the last one that was applied, which survives a failure.
    fn replay(&self, temporary: &TemporaryServer, mode: RestoreMode) -> (Result<u64, StreamError>, Option<NonZeroU64>) {
        let url = addresses::stream_url(self.name, &temporary.url);
        let client = ConnectOptions { client: temporary.client_options(), nodes: Some(Nodes::default()) };
        let mut progress = Progress::new("restoring");
        let mut applied = 0;
        let mut report = |at: RestoreProgress| {
            applied = applied.max(at.lsn);
            progress.set(at.bytes, at.bytes_total);
        };
        let restored = restore_as(&disk(), &url, &self.file, mode, client, &mut report);
        (restored.map(|restored| restored.lsn), NonZeroU64::new(applied))
    }
}

fn disk() -> Arc<dyn Disk> {
    Arc::new(OsDisk::new())
}

fn push(file: &Path, url: &str, original: Option<Contents>, arguments: &RestoreArguments) -> Result<()> {
    if !arguments.send_jobs && file_may_have_outbox(&*disk(), file).unwrap_or(true) {
        let text = "the database has an outbox, whose jobs may have run already; nothing was changed. Pass --send-jobs to \
                    send them again, or restore it with --to FILE";
        return Err(exit::with(Status::Wrong, text));
    }
    let client = ConnectOptions { client: Options::from_environment(), nodes: None };
    replicator::bind_with(&disk(), file, url, BindOptions::default(), client, &mut |_, _| {})
        .map_err(exit::of)
        .with_context(|| format!("nothing was restored ({UNFINISHED})"))?;
    // The first commit records the window in the new stream.
    match original {
        Some(original) => settings::set_retention_ms(&*disk(), file, original.retention_ms)?,
        None => eprintln!("highwater: the retention window cannot be read, so the new database keeps one day"),
    }
    db::run(DbCommand::Push { file: file.to_owned(), timeout_s: None, json: arguments.json }, None)
}
