//! Comparing a database with its stream.

use super::captured;
use super::each::Page;
use super::local::{connect_options, disk};
use crate::exit::{self, Status};
use crate::output::Progress;
use crate::scratch;
use anyhow::Result;
use highwater_client::Nodes;
use highwater_client::code::{Code, Coded};
use highwater_sqlite::engine::OpenError;
use highwater_sqlite::replicator::ConnectOptions;
use highwater_sqlite::restore::{RestoreMode, RestoreProgress, restore_as};
use highwater_sqlite::snapshot;
use highwater_sqlite::verify::{self, VerifyError};
use serde_json::json;
use std::path::Path;

const LISTED_PAGES_MAX: usize = 20;

/// The verdict is "not protected" from here until the repair.
fn request_repair(file: &Path, error: &impl Coded) {
    if !matches!(error.kind(), Code::Damaged | Code::ServerLostData) {
        return;
    }
    match snapshot::request_repair(&*disk(), &captured::bound(file)) {
        Ok(()) => eprintln!("highwater: the writer of {} repairs its stream, now or at its next start", file.display()),
        Err(error) => {
            eprintln!("highwater: warning: cannot ask the writer of {} for a repair: {error}", file.display())
        }
    }
}

/// A database that is being written cannot be compared, but damage to its stream must still be found.
fn check_stream(file: &Path, url: &str, nodes: Option<&Nodes>) -> Result<()> {
    let scratch = scratch::private_directory("highwater-db-")?;
    let mut progress = Progress::new("reading");
    let mut report = |at: RestoreProgress| progress.set(at.bytes, at.bytes_total);
    let copy = scratch.path().join("copy.db");
    let restored = restore_as(&disk(), url, &copy, RestoreMode::Detached, connect_options(nodes), &mut report);
    let commit = restored.inspect_err(|error| request_repair(file, error)).map_err(exit::of)?.lsn;
    eprintln!("highwater: commit {commit} of {} can be restored, but the file is too busy to compare", file.display());
    Ok(())
}

/// Compares `file` with the stream at `url`, page by page.
pub(super) fn run(file: &Path, url: &str, client: ConnectOptions, page: &mut Page) -> Result<()> {
    let mut progress = Progress::new("comparing");
    let mut report = |at: RestoreProgress| progress.set(at.bytes, at.bytes_total);
    let nodes = client.nodes.clone();
    let verified = verify::verify_with(&disk(), &captured::bound(file), url, client, &mut report);
    drop(progress);
    if matches!(verified, Err(VerifyError::Open(OpenError::Busy { .. }))) && captured::is_captured(file) {
        check_stream(file, url, nodes.as_ref())?;
    }
    let mut found = verified.inspect_err(|error| request_repair(file, error)).map_err(exit::of)?;
    let uncaptured =
        if found.different == 0 && captured::is_captured(file) { captured::differing_pages(file)? } else { Vec::new() };
    found.different += uncaptured.len() as u64;
    found.different_pages.extend(uncaptured.iter().take(LISTED_PAGES_MAX));
    if page.is_json {
        page.set(&json!({
            "path": file, "url": url, "acknowledged": found.acknowledged_lsn, "commit": found.lsn,
            "pages": found.pages, "different": found.different, "different_pages": found.different_pages,
            "stopped": found.stopped.as_ref().map(|stopped| stopped.reason.code.as_str()),
        }))?;
    } else if let Some(stopped) = &found.stopped {
        println!("the database stopped: {}", stopped.reason);
        println!("{} pages compared; the stream ends at commit {}", found.pages, found.lsn);
    } else {
        let pending = found.lsn - found.acknowledged_lsn;
        println!("{} pages compared at commit {}, including {pending} pending commits", found.pages, found.lsn);
    }
    if found.different > 0 && uncaptured.is_empty() && captured::is_captured(file) {
        let message = format!(
            "{} pages of capture's private copy of {} differ from the stream. The next start of capture repairs that, or \
             names the choices",
            found.different,
            file.display()
        );
        return Err(exit::with(Status::Differs, message));
    }
    if found.different > 0 && found.stopped.is_some() {
        let file = file.display();
        let message = format!(
            "{} pages of {file} differ from the stream, starting with {:?}. {file} has every local commit. To keep \
             them, run `highwater db rejoin {file}` if the server was restored, or else bind a copy of it to a new \
             stream (`cp {file} KEPT; highwater db bind KEPT NEW-URL`); to use the \
             stream's version, restore it to another path (`highwater db restore {url} FILE`)",
            found.different, found.different_pages
        );
        return Err(exit::with(Status::Differs, message));
    }
    if !uncaptured.is_empty() {
        let file = file.display();
        let message = format!(
            "{} pages of {file} have changed without being captured; `highwater db push {file}` sends them",
            found.different
        );
        return Err(exit::with(Status::Differs, message));
    }
    if found.different > 0 {
        let message = format!(
            "{} pages of {} differ from the stream, starting with {:?}. Keep both; restore the stream to another \
             path with `highwater db restore {url} FILE`",
            found.different,
            file.display(),
            found.different_pages
        );
        return Err(exit::with(Status::Differs, message));
    }
    if !page.is_json {
        println!("the file matches its stream");
    }
    Ok(())
}
