//! `highwater restore --database`.

use super::arguments::RestoreArguments;
use super::item::{self, REPEATABLE, SCRATCH_PREFIX};
use super::source::Source;
use super::staged::Staged;
use crate::db::arguments::DbCommand;
use crate::exit::{self, Status};
use crate::output::{self, Progress};
use crate::{addresses, db, offsite, scratch};
use anyhow::{Context as _, Result};
use highwater_base::Millis;
use highwater_client::{Nodes, Options};
use highwater_disk::{Disk, OsDisk};
use highwater_node::backup::Item;
use highwater_sqlite::bind::BindOptions;
use highwater_sqlite::outbox::detect::file_may_have_outbox;
use highwater_sqlite::replicator::{self, ConnectOptions, StreamError};
use highwater_sqlite::restore::{RestoreMode, RestoreProgress, restore_as};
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
    let Rebuilt { source, commit, as_of, lacking } = rebuild.run()?;
    if let Some(to) = &arguments.to {
        let as_of = as_of.map(|time| output::time(time.0));
        item::print_file(&source, (name, to), as_of, json!({ "commit": commit }), arguments)?;
    }
    if let Some(into) = &arguments.into {
        push(&rebuild.file, &addresses::stream_url(into, arguments.url.trim_end_matches('/')), arguments)?;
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
        if let (Some(error), Some(found)) = (unreached, early_point) {
            rebuilt.lacking.push(format!(
                "{} is restored as of {found}, and lacks any later commits, because the next point does not reach --at: {error:#}",
                self.name
            ));
        }
        Ok(rebuilt)
    }

    /// The last point up to `--at` can be an hour early. The next one has the commits in between, with their times.
    fn through_later_point(&self) -> Result<Option<Rebuilt>> {
        let RestoreArguments { backup, point, .. } = self.arguments;
        let (Some(at), Some(later)) = (point.at, offsite::select_after(backup, point)?) else { return Ok(None) };
        let source = Source::Bucket(Box::new(later));
        let folder = tempfile::tempdir_in(self.scratch)?;
        let (staged, _) = self.stage(&source, &folder.path().join("data"), false)?;
        let commit = self.replay(&staged, RestoreMode::At(at)).0.map_err(exit::of(StreamError::code))?;
        Ok(Some(Rebuilt { source, commit, as_of: Some(at), lacking: Vec::new() }))
    }

    /// The last commit that `source` has, or with `--except-damaged` the last one that is intact.
    fn at_end_of(&self, source: Source) -> Result<Rebuilt> {
        let (name, except_damaged) = (self.name, self.arguments.except_damaged);
        let (staged, mut lacking) = self.stage(&source, &self.scratch.join("data"), except_damaged)?;
        let commit = match self.replay(&staged, RestoreMode::Detached) {
            (Err(StreamError::Damaged { .. }), Some(intact)) => {
                let text = format!("{name} is damaged in this backup after commit {intact}");
                if !except_damaged {
                    let advice = "Choose another backup, or pass --except-damaged to restore that commit";
                    return Err(exit::with(Status::Differs, format!("{text}. {advice}")));
                }
                lacking.push(format!("{text}; later commits are not restored"));
                self.replay(&staged, RestoreMode::Commit(intact)).0.map_err(exit::of(StreamError::code))?
            }
            (Err(StreamError::Damaged { .. }), None) => {
                let text = format!("{name} is damaged in this backup, and has no intact commit. Choose another backup");
                return Err(exit::with(Status::Differs, text));
            }
            (replayed, _) => replayed.map_err(exit::of(StreamError::code))?,
        };
        Ok(Rebuilt { source, commit, as_of: None, lacking })
    }

    /// Also returns what the backup lacks of the database's group. Damage to the stream itself matters only if a
    /// replay meets it, since a snapshot needs nothing older.
    fn stage(&self, source: &Source, data: &Path, except_damaged: bool) -> Result<(Staged, Vec<String>)> {
        let mut losses = item::stage(source, Item::Stream(self.name.to_owned()), self.name, data)?;
        losses.retain(item::is_of_partition);
        let lacking = item::accept_losses(self.name, &losses, except_damaged)?;
        Ok((Staged::serve(data)?, Vec::from_iter(lacking)))
    }

    /// Returns the commit that the file has. Also returns the last one that was applied, which survives a failure.
    fn replay(&self, staged: &Staged, mode: RestoreMode) -> (Result<u64, StreamError>, Option<NonZeroU64>) {
        let url = addresses::stream_url(self.name, &staged.url);
        let client = ConnectOptions { client: staged.client_options(), nodes: Some(Nodes::default()) };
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

fn push(file: &Path, url: &str, arguments: &RestoreArguments) -> Result<()> {
    if !arguments.send_jobs && file_may_have_outbox(&*disk(), file).unwrap_or(true) {
        let text = "the database has an outbox, whose jobs may have run already; nothing was changed. Pass --send-jobs to \
                    send them again, or restore it with --to FILE";
        return Err(exit::with(Status::Wrong, text));
    }
    let client = ConnectOptions { client: Options::from_environment(), nodes: None };
    replicator::bind_with(&disk(), file, url, BindOptions::default(), client, &mut |_, _| {})
        .map_err(exit::of(StreamError::code))
        .with_context(|| format!("nothing was restored ({UNFINISHED})"))?;
    db::run(DbCommand::Push { file: file.to_owned(), timeout_s: None, json: arguments.json }, None)
}
