//! `highwater db move`: closes a database's stream, and starts another with its last state.

mod records;

use super::capture::failure;
use super::capture::report;
use super::local::disk;
use super::names::stream_url;
use super::privacy::Privacy;
use super::{files, holder};
use super::{list, rollback};
use crate::exit::{self, Status};
use crate::stream_requests::{fetch_head, into_result, open};
use crate::{confirm, nodes, output, scratch};
use anyhow::{Context as _, Result};
use highwater_client::code::Code;
use highwater_client::{Append, Key, Nodes, Options, Stream};
use highwater_sqlite::batch::{CONTENT_TYPE, PRODUCER_ID, Until};
use highwater_sqlite::capture::{self, Capture, DirectoryStream};
use highwater_sqlite::replicator::{ConnectOptions, StreamError};
use highwater_sqlite::restore::{self, RestoreMode, RestoreProgress};
use serde_json::json;
use std::fs::File;
use std::io::{Seek as _, SeekFrom};
use std::num::NonZeroU64;
use std::path::Path;
use std::time::Duration;

/// How long the new stream may make no progress.
const TIMEOUT: Duration = Duration::from_secs(60);
/// SQLite's header, which capture may change when it takes a file over.
const HEADER_BYTES: u64 = 100;
/// Above the epoch of any owner.
const LAST_EPOCH: u64 = 1 << 48;
const UNFINISHED: &str = "the old stream may be closed already, and keeps its data; run the command again";

#[derive(Debug, clap::Args)]
#[group(skip)]
pub struct Arguments {
    /// The database's URL, or that of a protected directory. It is closed to writes, and keeps its history
    #[arg(value_name = "OLD_URL")]
    source: String,
    /// Its new URL, which must hold no database
    #[arg(value_name = "NEW_URL")]
    destination: String,
    /// Encrypt the new URL with this key, while --key-file opens the old one
    #[arg(long, value_name = "FILE")]
    new_key_file: Option<std::path::PathBuf>,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

/// The move of one database.
struct Move<'a> {
    from: String,
    to: String,
    nodes: &'a Nodes,
}

pub fn run(arguments: &Arguments, nodes: Option<&Nodes>) -> Result<()> {
    let (from, to) = (arguments.source.trim_end_matches('/'), arguments.destination.trim_end_matches('/'));
    let nodes = nodes::or_from_environment(nodes.cloned())?;
    let (old, new) = (holder::of(from, None), holder::of(to, None));
    old.refuse_unused_key().or_else(|_| new.refuse_unused_key())?;
    if let Some(file) = &arguments.new_key_file {
        if from.starts_with(&format!("{to}/")) {
            return Err(exit::with(Status::Wrong, "with --new-key-file, the old URL must not lie below the new one"));
        }
        new.use_new_key(file)?;
    }
    old.check_target()?;
    new.check_target()?;
    let mut moves = plan(from, to, &nodes)?;
    let scratch = scratch::directory("highwater-move-", UNFINISHED)?;
    // No stream is closed unless all can move.
    for one in &moves {
        one.require_free_destination(scratch.path())?;
    }
    let catalogs = plan_files(from, to, &nodes)?;
    for one in &catalogs {
        one.require_free_catalog()?;
    }
    if !arguments.yes {
        eprintln!(
            "This closes {from} for good. Its application confirms no write until you start it with the new URL."
        );
        let name = from.rsplit('/').next().unwrap_or(from);
        confirm::by_typing(&format!("Type {name} to move it:"), name, "nothing was moved")?;
    }
    let options = capture::Options { nodes: Some(nodes.clone()), timeout: TIMEOUT, ..Default::default() };
    records::begin(from, to, &options)?;
    if moves.iter().all(|one| one.from != from) {
        // Closing the streams would not keep the old machine from creating further databases.
        // After an interrupted run, the application may be using the new URL already.
        let is_new = list::below(to, Some(nodes.clone()))?.databases.is_empty();
        for url in [Some(from), is_new.then_some(to)].into_iter().flatten() {
            DirectoryStream::new(url, &options).and_then(|it| it.claim()).map_err(exit::of)?;
        }
        // First, so that the old machine sends no further commit that names a new file.
        for one in &catalogs {
            one.move_files().with_context(|| format!("the files of {} were not moved; {UNFINISHED}", one.from))?;
        }
        moves = plan(from, to, &nodes)?;
    }
    let mut moved = Vec::new();
    for one in &moves {
        one.perform(scratch.path()).with_context(|| format!("{} was not moved; {UNFINISHED}", one.from))?;
        moved.push(json!({ "from": one.from, "to": one.to }));
        if !arguments.json {
            println!("{} has moved to {}", one.from, one.to);
        }
    }
    records::end(to, &options)?;
    if arguments.json {
        return output::json(&json!({ "databases": moved }));
    }
    println!(
        "Start the application with the new URL, without its database files. If the machine that wrote last is the first to \
         start, it can keep them and add --adopt once, which replaces the moved database with its file. Each old stream keeps its history until `highwater db delete`"
    );
    Ok(())
}

fn plan<'a>(from: &str, to: &str, nodes: &'a Nodes) -> Result<Vec<Move<'a>>> {
    if format!("{to}/").starts_with(&format!("{from}/")) {
        return Err(exit::with(Status::Wrong, "the new URL must not be the old one, or lie below it"));
    }
    let (below, _) = records::covered(from, &capture::Options { nodes: Some(nodes.clone()), ..Default::default() })?;
    if below.is_database {
        return Ok(vec![Move { from: from.to_owned(), to: to.to_owned(), nodes }]);
    }
    if below.databases.is_empty() && below.catalogs.is_empty() {
        return Err(exit::coded(Code::NotFound, format!("there is no database at {from}")));
    }
    let names = below.databases.iter();
    Ok(names.map(|name| Move { from: stream_url(from, name), to: stream_url(to, name), nodes }).collect())
}

fn plan_files<'a>(from: &str, to: &str, nodes: &'a Nodes) -> Result<Vec<Move<'a>>> {
    let (below, _) = records::covered(from, &files::options(Some(nodes)))?;
    let url = |base, name| stream_url(base, name).trim_end_matches('/').to_owned();
    Ok(below.catalogs.iter().map(|name| Move { from: url(from, name), to: url(to, name), nodes }).collect())
}

/// The hash of a database file without its header.
fn contents(file: &Path) -> Result<blake3::Hash> {
    let mut file = File::open(file)?;
    file.seek(SeekFrom::Start(HEADER_BYTES))?;
    Ok(blake3::Hasher::new().update_reader(file)?.finalize())
}

fn close(old: &Stream, before: &highwater_client::Head) -> Result<()> {
    let incarnation = Some(before.incarnation);
    // A server lets only an owner close a database's stream, so the request is also a claim.
    let key = Some(Key { id: PRODUCER_ID.to_owned(), epoch: LAST_EPOCH, seq: 0 });
    let close = Append { body: &[], content_type: CONTENT_TYPE, incarnation, key, close: true };
    if !before.closed {
        into_result(old, old.append(&close).1)?;
    }
    Ok(())
}

impl Move<'_> {
    fn client(&self) -> ConnectOptions {
        ConnectOptions { client: Options::from_environment(), nodes: Some(self.nodes.clone()) }
    }

    fn old_stream(&self) -> Result<Stream> {
        open(&self.from, self.nodes)
    }

    /// Restores into a new directory, which is removed with the result.
    fn restore(&self, url: &str, mode: RestoreMode, scratch: &Path) -> Result<Restored> {
        let directory = tempfile::tempdir_in(scratch)?;
        // The upload records this copy's mode, which stays if the move is interrupted.
        let _privacy = Privacy::of_original(url, &directory.path().join(COPY), Some(self.nodes.clone()))?;
        let mut progress = rollback::progress();
        let mut report = |at: RestoreProgress| progress("reading", at.bytes, at.bytes_total);
        restore::restore_as(&disk(), url, &directory.path().join(COPY), mode, self.client(), &mut report)
            .map_err(exit::of)?;
        Ok(Restored(directory))
    }

    fn has_commit(&self, url: &str) -> Result<bool> {
        match restore::history(url, self.client(), Until::commit(1), 1, &mut |_| ()) {
            Ok(history) => Ok(history.oldest.is_some()),
            Err(StreamError::NotFound { .. } | StreamError::Empty { .. }) => Ok(false),
            Err(error) => Err(exit::of(error)),
        }
    }

    /// The destination may hold a database only if an earlier run of this move has put it there.
    fn require_free_destination(&self, scratch: &Path) -> Result<()> {
        if !self.has_commit(&self.to)? {
            return Ok(());
        }
        if fetch_head(&self.old_stream()?)?.closed {
            let last = self.restore(&self.from, RestoreMode::Detached, scratch)?;
            let first = self.restore(&self.to, RestoreMode::Commit(NonZeroU64::MIN), scratch);
            if first.is_ok_and(|first| {
                contents(&first.file()).ok().is_some_and(|it| contents(&last.file()).ok() == Some(it))
            }) {
                return Ok(());
            }
        }
        let text = format!("not_empty: {} already holds a database; nothing was moved", self.to);
        Err(exit::with(Status::Failed, text))
    }

    fn has_moved_files(&self) -> Result<bool> {
        let stored =
            highwater_protect::files::Stored::open(&self.to, &files::options(Some(self.nodes))).map_err(failure)?;
        Ok(stored.is_some_and(|stored| !stored.is_new()))
    }

    /// The destination may hold files only if an earlier run of this move can have put them there.
    fn require_free_catalog(&self) -> Result<()> {
        if self.has_moved_files()? && !fetch_head(&self.old_stream()?)?.closed {
            return Err(exit::with(
                Status::Failed,
                format!("not_empty: {} already holds files; nothing was moved", self.to),
            ));
        }
        Ok(())
    }

    fn move_files(&self) -> Result<()> {
        let old = self.old_stream()?;
        close(&old, &fetch_head(&old)?)?;
        if !self.has_moved_files()? {
            let stored = files::open(&self.from, Some(self.nodes))?;
            stored.copy_to(&self.to).map_err(failure)?;
            eprintln!("{} other path(s) have moved to {}", stored.contents().paths, self.to);
        }
        Ok(())
    }

    fn perform(&self, scratch: &Path) -> Result<()> {
        let old = self.old_stream()?;
        let before = fetch_head(&old)?;
        if before.closed && self.has_commit(&self.to)? {
            return Ok(());
        }
        // A database that cannot be restored stays open.
        let mut copy = if self.has_commit(&self.from)? {
            Some(self.restore(&self.from, RestoreMode::Detached, scratch)?)
        } else {
            None
        };
        close(&old, &before)?;
        // The old owner may have confirmed more writes until now.
        if fetch_head(&old)?.next != before.next && self.has_commit(&self.from)? {
            drop(copy.take());
            copy = Some(self.restore(&self.from, RestoreMode::Detached, scratch)?);
        }
        copy.map_or(Ok(()), |copy| self.upload(&copy.file()))
    }

    fn upload(&self, file: &Path) -> Result<()> {
        let options = capture::Options { nodes: Some(self.nodes.clone()), timeout: TIMEOUT, ..report::options() };
        let report = options.report.clone();
        // Notices are about the temporary file.
        let only_progress = move |event| {
            if !matches!(event, capture::Event::Notice(..)) {
                report(event);
            }
        };
        let options = capture::Options { report: std::sync::Arc::new(only_progress), ..options };
        // The first claim records the window, so no interruption leaves the new stream with a shorter one.
        let mut setup = capture::Setup::default();
        setup.retention = Some(capture::Retention(list::retention_ms(&self.from, self.nodes)?));
        let started = Capture::start_if(&self.to, file, options.clone(), setup, &|| true);
        let sent = started.and_then(|capture| capture.expect("nothing withholds the claim").finish());
        sent.and_then(|_| capture::copy_access(&self.from, &self.to, options)).map_err(exit::of)
    }
}

const COPY: &str = "copy.db";

/// A restored database in a directory of its own.
struct Restored(tempfile::TempDir);

impl Restored {
    fn file(&self) -> std::path::PathBuf {
        self.0.path().join(COPY)
    }
}
