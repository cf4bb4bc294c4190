//! Comparing a database with its stream.

use super::each::Page;
use super::local::{connect_options, disk};
use super::{captured, status};
use crate::exit::{self, Status};
use crate::output::Progress;
use crate::scratch;
use anyhow::Result;
use highwater_client::Nodes;
use highwater_client::code::{Code, Coded};
use highwater_sqlite::engine::OpenError;
use highwater_sqlite::restore::{RestoreMode, RestoreProgress, Restored, restore_as};
use highwater_sqlite::snapshot;
use highwater_sqlite::verify::{self, Verified, VerifyError};
use serde_json::json;
use std::path::Path;
use std::time::Duration;

const LISTED_PAGES_MAX: usize = 20;
/// After this long without a commit, a running capture has written every commit to its mirror.
const SETTLING_TIME: Duration = Duration::from_secs(3);

/// The verdict is "not protected" from here until the repair.
fn request_repair(file: &Path, error: &impl Coded) {
    if matches!(error.kind(), Code::Damaged | Code::ServerLostData) {
        ask_writer(file);
    }
}

/// The older history that stood in for a damaged snapshot will expire.
fn repair_avoided_damage(file: &Path, url: &str, nodes: Option<&Nodes>) {
    if super::holder::of(url, nodes).has_met_damage() {
        ask_writer(file);
    }
}

fn ask_writer(file: &Path) {
    match snapshot::request_repair(&*disk(), &captured::bound(file)) {
        Ok(()) => eprintln!("highwater: the writer of {} repairs its stream, now or at its next start", file.display()),
        Err(error) => {
            eprintln!("highwater: warning: cannot ask the writer of {} for a repair: {error}", file.display())
        }
    }
}

/// Verifies a captured database that is written without a pause, and so has no state to compare page by page.
///
/// Each commit carries a checksum of the whole database, which the restore checks.
fn verify_busy(file: &Path, url: &str, nodes: Option<&Nodes>, page: &mut Page) -> Result<()> {
    let acknowledged = status::read(file)?.status.commits.acknowledged;
    let scratch = scratch::private_directory("highwater-db-")?;
    let mut progress = Progress::new("reading");
    let mut report = |at: RestoreProgress| progress.set(at.bytes, at.bytes_total);
    let copy = scratch.path().join("copy.db");
    let restored = restore_as(&disk(), url, &copy, RestoreMode::Detached, connect_options(nodes), &mut report);
    drop(progress);
    let Restored { lsn, pages, .. } = restored.inspect_err(|error| request_repair(file, error)).map_err(exit::of)?;
    let after = status::read(file)?;
    if after.status.url != url {
        let (path, bound) = (file.display().to_string(), after.status.url);
        return Err(exit::of(VerifyError::OtherStream { path, bound, given: url.to_owned() }));
    }
    if lsn < acknowledged {
        let error = VerifyError::Lost { found: lsn, acknowledged };
        request_repair(file, &error);
        return Err(exit::of(error));
    }
    repair_avoided_damage(file, url, nodes);
    // Only a healthy capture vouches for the file.
    if let Some(reason) = after.unprotected_reason {
        return Err(exit::coded(
            Code::Busy,
            format!("{} is being written, and is not protected: {reason}", file.display()),
        ));
    }
    if page.is_json {
        return page.set(&json!({
            "path": file, "url": url, "acknowledged": acknowledged, "commit": lsn, "pages": pages, "different": 0,
            "different_pages": [], "stopped": null, "compared": false,
        }));
    }
    println!("commit {lsn} can be restored: {pages} pages, and every checksum matches");
    println!("the file is being written, so it was not compared page by page");
    Ok(())
}

/// The comparison, and the pages in which a captured file differs from its mirror. `None` if that is being written.
fn compare(file: &Path, url: &str, nodes: Option<&Nodes>) -> Result<Option<(Verified, Vec<u32>)>> {
    let mut progress = Progress::new("comparing");
    let mut report = |at: RestoreProgress| progress.set(at.bytes, at.bytes_total);
    let verified = verify::verify_with(&disk(), &captured::bound(file), url, connect_options(nodes), &mut report);
    drop(progress);
    if matches!(verified, Err(VerifyError::Open(OpenError::Busy { .. }))) && captured::is_captured(file) {
        return Ok(None);
    }
    let found = verified.inspect_err(|error| request_repair(file, error)).map_err(exit::of)?;
    repair_avoided_damage(file, url, nodes);
    if found.different > 0 || !captured::is_captured(file) {
        return Ok(Some((found, Vec::new())));
    }
    Ok(captured::differing_pages(file)?.map(|uncaptured| (found, uncaptured)))
}

/// Compares `file` with the stream at `url`, page by page.
pub(super) fn run(file: &Path, url: &str, nodes: Option<&Nodes>, page: &mut Page) -> Result<()> {
    let mut compared = compare(file, url, nodes)?;
    if compared.is_none() {
        std::thread::sleep(SETTLING_TIME);
        compared = compare(file, url, nodes)?;
    }
    let Some((mut found, uncaptured)) = compared else { return verify_busy(file, url, nodes, page) };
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
