//! `highwater restore`: restores a backup directory, or a restore point in a bucket, into a data directory.

pub mod arguments;
mod database;
mod item;
mod queue;
pub mod source;
mod stream;
mod temporary_server;

use crate::exit::{self, Status};
use crate::object_store::{self, Purpose};
use crate::offsite::{self, firehose};
use crate::output::{self, Progress};
use anyhow::Result;
use arguments::RestoreArguments;
use highwater_disk::{Disk, OsDisk, SystemRandom};
use highwater_node::ColdOptions;
use highwater_node::backup::{self, Findings, Outcome, RestoreError, RestoreOptions};
use highwater_node::data_dir::rehearsal;
use highwater_node::offsite::Kind;
use serde_json::json;
use source::{Source, failure, list_losses};
use std::path::Path;
use std::sync::Arc;

pub fn run(arguments: &RestoreArguments) -> Result<()> {
    let Some(data) = &arguments.data else { return run_for_item(arguments) };
    let source = Source::open(&arguments.backup, &arguments.point, arguments.except_damaged)?;
    source.warn_of_rehearsal();
    let outcome = restore(&source, data, arguments).map_err(|error| {
        let advice = if exit::is(&error, Status::Later) { "; run the command again to continue" } else { "" };
        error.context(format!("{} was not restored{advice}", data.display()))
    })?;
    print(&outcome, data, &source, arguments)?;
    let admitted = source.incompleteness(&arguments.backup);
    let earlier = source
        .selected()
        .filter(|selected| selected.point.kind == Kind::Manual)
        .and_then(|selected| selected.last_complete);
    if let Some(point) = earlier.filter(|_| admitted.is_none() && !outcome.findings.losses.is_empty()) {
        eprintln!("highwater: the server's own last complete point, {point}, may have what this manual one lacks");
    }
    report_losses(&outcome, admitted)
}

fn run_for_item(arguments: &RestoreArguments) -> Result<()> {
    if let Some(to) = arguments.to.as_ref().filter(|to| to.exists()) {
        return Err(exit::with(Status::Failed, format!("{} exists; choose a new file", to.display())));
    }
    match arguments {
        RestoreArguments { database: Some(path), .. } => database::run(path.trim_matches('/'), arguments),
        RestoreArguments { stream: Some(path), .. } => stream::run(path.trim_matches('/'), arguments),
        RestoreArguments { queue: Some(name), .. } => queue::run(name, arguments),
        _ => Err(exit::with(Status::Wrong, "nothing to restore; give --data, --database, --stream or --queue")),
    }
}

fn restore(source: &Source, data: &Path, arguments: &RestoreArguments) -> Result<Outcome> {
    let except_damaged = arguments.except_damaged;
    let mut options = RestoreOptions { except_damaged, is_rehearsal: arguments.rehearsal, ..RestoreOptions::default() };
    match source {
        Source::Directory(_) if except_damaged => {}
        Source::Directory(directory) => directory.check_whole()?,
        Source::Bucket(selected) => {
            if let Some(what) = selected.incompleteness().filter(|_| !except_damaged) {
                return Err(exit::with(
                    Status::Failed,
                    format!("{what}\nPass --except-damaged to accept that, or choose with --point"),
                ));
            }
            options.firehose_seq_min =
                firehose::seq_min(&selected.bucket, &selected.backup).map_err(offsite::failure)?;
        }
    }
    if let Some(url) = arguments.object_store.as_deref().filter(|url| !url.is_empty() && !arguments.rehearsal) {
        let local_bytes_max = arguments.object_store_local_bytes;
        match object_store::open_for(url, Purpose { is_offsite: false, is_command: true }) {
            Ok(store) => options.cold = Some(ColdOptions { local_bytes_max, ..ColdOptions::new(store) }),
            Err(error) => eprintln!("highwater: cannot use the object store: {error:#}; all files stay on the disk"),
        }
    }
    let disk: Arc<dyn Disk> = Arc::new(OsDisk::private_in(data));
    let mut progress = Progress::new("restoring");
    let mut done = 0;
    let mut report = |bytes, total| {
        if bytes < std::mem::replace(&mut done, bytes) {
            progress = Progress::new("checking");
        }
        progress.set(bytes, total);
    };
    let mut run = |options: &RestoreOptions| {
        backup::restore_from(source.reader(), &disk, data, options, &mut SystemRandom, &mut report)
    };
    match run(&options) {
        Err(error @ RestoreError::NoObjectStore(_)) => {
            eprintln!("highwater: {error}; all files stay on the disk");
            run(&RestoreOptions { cold: None, ..options }).map_err(failure)
        }
        restored => restored.map_err(failure),
    }
}

/// `admitted` is what the backup itself says that it lacks.
fn report_losses(outcome: &Outcome, admitted: Option<String>) -> Result<()> {
    let Findings { faults, losses, omitted_forks, .. } = &outcome.findings;
    for path in omitted_forks {
        eprintln!(
            "highwater: the fork {} is left out: it was created or deleted during the backup",
            output::escape(path)
        );
    }
    if losses.is_empty() && !faults.is_empty() {
        eprintln!("highwater: the backup is damaged, but only in bytes that are not needed");
    }
    if outcome.contents.absent.iter().any(|absent| absent.group == "control") {
        eprintln!("highwater: all API keys are lost; create an admin key before you expose the server");
    }
    let lost = (!losses.is_empty()).then(|| format!("everything was restored except:{}", list_losses(losses)));
    let text = Vec::from_iter(admitted.into_iter().chain(lost)).join("\n");
    if text.is_empty() { Ok(()) } else { Err(exit::with(Status::Partly, text)) }
}

fn print(outcome: &Outcome, data: &Path, source: &Source, arguments: &RestoreArguments) -> Result<()> {
    let point = source.point();
    let line_changes = source.selected().into_iter().flat_map(|selected| &selected.line_changes);
    let Outcome { contents, findings, resumed_bytes, .. } = outcome;
    let is_rehearsal = arguments.rehearsal || rehearsal::is_backup_id(&contents.cluster_id);
    if arguments.json {
        output::json(&json!({
            "data": data,
            "pds": contents.has_pds(),
            "cluster_id": contents.cluster_id,
            "began_ms": contents.began_ms,
            "files": contents.files.len(),
            "bytes": contents.bytes(),
            "absent": contents.absent,
            "point": point.map(|point| point.id()),
            "line_changes": Vec::from_iter(line_changes.map(offsite::line_changes::to_json)),
            "other_writers": source.other_writers(),
            "resumed_bytes": resumed_bytes,
            "lost": findings.losses,
            "omitted_forks": findings.omitted_forks,
            "rehearsal": is_rehearsal,
        }))?;
    } else {
        let mut rows = vec![
            ("data", data.display().to_string()),
            ("cluster", contents.cluster_id.clone()),
            ("files", contents.files.len().to_string()),
            ("bytes", output::bytes(contents.bytes())),
        ];
        rows.extend(point.map(|point| ("point", point.to_string())));
        output::table(&rows)?;
    }
    if is_rehearsal {
        eprintln!(
            "highwater: this is a rehearsal: a server on this directory calls nothing outside and changes no bucket"
        );
        return Ok(());
    }
    if point.is_some() {
        eprintln!(
            "highwater: start the server and check `highwater status`. A database file that survived continues after `highwater db rejoin FILE`"
        );
    }
    if contents.has_pds() {
        eprintln!(
            "highwater: PDS accounts are restored: start the server, read the restore report, and run `highwater pds announce`"
        );
    } else if point.is_none() {
        eprintln!(
            "highwater: this backup holds no PDS accounts; if the server had any, run `highwater pds restore` before starting it"
        );
    }
    Ok(())
}
