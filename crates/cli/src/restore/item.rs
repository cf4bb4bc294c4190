//! Restores one database, stream or queue. The partitions that it needs become a temporary rehearsal, from which it is
//! copied.

use super::arguments::RestoreArguments;
use super::queue;
use super::source::{Source, failure, list_losses};
use super::staged::Staged;
use crate::db::arguments::DbCommand;
use crate::exit::{self, Status};
use crate::output::{self, Progress};
use crate::{addresses, db, scratch, stream};
use anyhow::{Context as _, Result};
use highwater_client::{Client, Nodes, Options, Stream, StreamUrl};
use highwater_disk::{Disk, OsDisk, SystemRandom};
use highwater_node::backup::{self, Item, Loss, RestoreOptions};
use highwater_sqlite::bind::BindOptions;
use highwater_sqlite::outbox::detect::file_may_have_outbox;
use highwater_sqlite::replicator::{self, ConnectOptions, StreamError};
use highwater_sqlite::restore::{RestoreMode, RestoreProgress, restore_as};
use serde_json::json;
use std::io::Write;
use std::path::Path;
use std::sync::Arc;

const UNFINISHED: &str = "if an unfinished restore has created the new database, delete that before the next attempt";

pub(super) fn run(source: &Source, arguments: &RestoreArguments) -> Result<()> {
    let RestoreArguments { database, stream, queue, account, to, into, json, .. } = arguments;
    let name = [database, stream, queue].into_iter().flatten().next().context("nothing to restore")?.trim_matches('/');
    let item = match queue {
        Some(name) => Item::Queue { account: account.clone().unwrap_or_default(), name: name.clone() },
        None => Item::Stream(name.to_owned()),
    };
    if let Some(to) = to.as_ref().filter(|to| to.exists()) {
        return Err(exit::with(Status::Failed, format!("{} exists; choose a new file", to.display())));
    }
    if let Some(point) = source.point().filter(|_| queue.is_some() && into.is_some() && arguments.point.point.is_none())
    {
        let text = format!("add --point {}, so that repeating the command sends no message twice", point.id());
        return Err(exit::with(Status::Wrong, text));
    }
    let advice = if database.is_some() && into.is_some() { UNFINISHED } else { "the command can be repeated" };
    let scratch = scratch::directory("highwater-restore-", advice)?;
    let data = scratch.path().join("data");
    let losses = stage(source, item, name, &data).with_context(|| format!("{name} was not restored"))?;
    let incomplete = format!("{name} may be incomplete in this backup:{}", list_losses(&losses));
    if !losses.is_empty() && !arguments.except_damaged {
        return Err(exit::with(Status::Differs, format!("{incomplete}\nChoose another, or pass --except-damaged")));
    }
    let staged = Staged::serve(&data)?;
    let url = addresses::stream_url(name, &staged.url);
    let open = || anyhow::Ok(Stream::new(Arc::new(Client::new(staged.client_options())?), StreamUrl::parse(&url)?));
    let end = if stream.is_some() && !losses.is_empty() { stream::copy::first_unreadable(&open()?)? } else { None };
    if let Some(end) = end {
        eprintln!(
            "highwater: the copy ends at offset {}; a restore with --data also serves what follows the damage",
            end.0
        );
    }
    if let Some(to) = to {
        if database.is_some() {
            restore_database(&staged, &url, &std::path::absolute(to)?)?;
        } else if queue.is_some() {
            write_file(to, &|out| queue::write(&staged, name, arguments, out))?;
        } else {
            write_file(to, &|out| stream::copy::write(&open()?, end, out))?;
        }
        print_file(source, name, to, *json)?;
    }
    if let Some(into) = into {
        let target = addresses::stream_url(into, arguments.url.trim_end_matches('/'));
        if database.is_some() {
            let file = scratch.path().join("restored.db");
            restore_database(&staged, &url, &file)?;
            push_database(&file, &target, arguments)?;
        } else if queue.is_some() {
            queue::copy(&staged, (name, into), source.reader().describe().began_ms, arguments)?;
        } else {
            stream::copy::run(&open()?, &stream::open(&target, &Nodes::default())?, None, end, *json)?;
        }
    }
    if losses.is_empty() { Ok(()) } else { Err(exit::with(Status::Partly, incomplete)) }
}

/// Returns the losses that may concern the item.
fn stage(source: &Source, item: Item, name: &str, data: &Path) -> Result<Vec<Loss>> {
    let disk: Arc<dyn Disk> = Arc::new(OsDisk::private_in(data));
    let options =
        RestoreOptions { except_damaged: true, is_rehearsal: true, only: Some(item), ..RestoreOptions::default() };
    let mut progress = Progress::new("reading");
    let mut report = |bytes, total| progress.set(bytes, total);
    let outcome = backup::restore_from(source.reader(), &disk, data, &options, &mut SystemRandom, &mut report)
        .map_err(failure)?;
    let is_restored = |partition: &str| outcome.contents.absent.iter().all(|absent| absent.group != partition);
    let matters = |loss: &Loss| if loss.kind == "partition" { is_restored(&loss.name) } else { loss.name == name };
    Ok(outcome.findings.losses.into_iter().filter(matters).collect())
}

fn disk() -> Arc<dyn Disk> {
    Arc::new(OsDisk::new())
}

fn restore_database(staged: &Staged, url: &str, file: &Path) -> Result<()> {
    let client = ConnectOptions { client: staged.client_options(), nodes: Some(Nodes::default()) };
    let mut progress = Progress::new("restoring");
    let mut report = |at: RestoreProgress| progress.set(at.bytes, at.bytes_total);
    restore_as(&disk(), url, file, RestoreMode::Detached, client, &mut report)
        .map(drop)
        .map_err(exit::of(StreamError::code))
}

fn push_database(file: &Path, url: &str, arguments: &RestoreArguments) -> Result<()> {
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

/// The file gets its name only when it is complete.
fn write_file(path: &Path, write: &dyn Fn(&mut dyn Write) -> Result<()>) -> Result<()> {
    let path = std::path::absolute(path)?;
    let folder = path.parent().unwrap_or(&path);
    let mut file = tempfile::NamedTempFile::new_in(folder)?;
    write(&mut file)?;
    file.as_file().sync_all()?;
    file.persist_noclobber(&path)?;
    Ok(disk().sync_directory(folder)?)
}

fn print_file(source: &Source, name: &str, file: &Path, json: bool) -> Result<()> {
    let bytes = file.metadata()?.len();
    if json {
        return output::json(&json!({ "path": file, "bytes": bytes, "point": source.point().map(|point| point.id()) }));
    }
    let of = source.point().map_or(String::new(), |point| format!(" as of {point}"));
    println!("{} holds {name}{of}: {}", file.display(), output::bytes(bytes));
    Ok(())
}
