//! Commands that repair a replicated database.
//!
//! `db adopt` replicates changes that were made without the SQLite extension. `db export-lost` saves the commits that
//! the stream lacks in a plain SQLite file. `db set-url` records the stream's new address. `db rejoin` continues
//! after a restore of the server.

use super::local::disk;
use super::{captured, push};
use crate::exit;
use crate::output::{self, Progress};
use anyhow::Result;
use highwater_client::code::{Code, Coded as _};
use highwater_protect::counted;
use highwater_sqlite::repair::{self};
use highwater_sqlite::replicator::ConnectOptions;
use serde_json::json;
use std::path::Path;

/// A progress callback that takes page counts and displays them as bytes of `file`.
fn progress(what: &'static str, file: &Path) -> impl FnMut(u64, u64) {
    let (mut progress, bytes) = (Progress::new(what), file.metadata().map_or(0, |file| file.len()));
    move |done, pages| progress.set(bytes / pages * done, bytes)
}

/// Logs another program's changes as a commit, and returns its number. `None` if there were no changes.
pub fn log_changes(file: &Path, force: bool) -> Result<Option<u64>> {
    repair::adopt(&disk(), file, force, &mut progress("logging", file)).map_err(exit::of)
}

pub fn adopt(file: &Path, force: bool, timeout_s: Option<u64>, client: ConnectOptions, json: bool) -> Result<()> {
    if captured::is_captured(file) {
        captured::log_changes(file, force)?;
        return push::run(file, timeout_s, client, json);
    }
    match log_changes(file, force)? {
        Some(commit) => eprintln!("adopted as commit {commit}; the application can start while it is sent"),
        None => eprintln!("no other program has changed {}", file.display()),
    }
    push::run(file, timeout_s, client, json)
}

pub fn rejoin(
    file: &Path,
    server: Option<&str>,
    timeout_s: Option<u64>,
    client: ConnectOptions,
    json: bool,
) -> Result<()> {
    if !file.is_dir() {
        log_rejoin(file, server, &client)?;
        return push::run(file, timeout_s, client, json);
    }
    let mut refused = 0;
    for database in super::directory::find(file)? {
        if let Err(error) = log_rejoin(&database, server, &client) {
            eprintln!("highwater: {}: {error:#}", database.display());
            refused += 1;
        }
    }
    let pushed = super::directory::push(file, timeout_s, client.nodes.as_ref(), json);
    if refused > 0 {
        return Err(exit::with(exit::Status::Partly, format!("{} did not rejoin", counted(refused, "database"))));
    }
    pushed
}

fn log_rejoin(file: &Path, server: Option<&str>, client: &ConnectOptions) -> Result<()> {
    let options = ConnectOptions { client: highwater_client::Options::from_environment(), nodes: client.nodes.clone() };
    let server = server.map(crate::values::url);
    let rejoined = highwater_sqlite::rejoin::rejoin(
        &disk(),
        &captured::bound(file),
        server.as_deref(),
        options,
        &mut progress("logging", file),
    );
    match rejoined.map_err(exit::of)? {
        Some(commit) => eprintln!(
            "{} rejoined as commit {commit}; the application can start while it is sent. Unless the server was restored from \
             its newest off-site point, jobs that were sent since the backup can be missing: compare them with your tables",
            file.display()
        ),
        None => eprintln!("{} already follows its stream's current history", file.display()),
    }
    for earlier in super::status::read(file)?.status.lost {
        if earlier.kind() == Code::History {
            let path = earlier.path.display();
            eprintln!(
                "warning: another machine wrote first after a restore, so {path} may have commits that the stream lacks"
            );
        }
    }
    Ok(())
}

pub fn export_lost(file: &Path, from: Option<&Path>, target: &Path, json: bool) -> Result<()> {
    let lost =
        repair::export_lost_file(&disk(), &captured::bound(file), from, target, &mut progress("exporting", file))
            .map_err(exit::of)?;
    let (acknowledged, count, reason) =
        (lost.acknowledged_lsn, lost.lsn - lost.acknowledged_lsn, lost.reason.code.as_str());
    if json {
        return output::json(
            &json!({ "path": target, "reason": reason, "acknowledged": acknowledged, "commit": lost.lsn, "lost": count }),
        );
    }
    let target = target.display();
    println!("{target} holds commit {}; unacknowledged commits at the reset ({reason}): {count}", lost.lsn);
    if acknowledged > 0 {
        println!(
            "to see them as SQL: highwater db restore --commit {acknowledged} {} base.db && sqldiff base.db {target}",
            lost.url
        );
    }
    Ok(())
}

pub fn set_url(file: &Path, url: &str, client: ConnectOptions, json: bool) -> Result<()> {
    repair::set_url(&disk(), &captured::bound(file), url, client).map_err(exit::of)?;
    if json {
        return output::json(&json!({ "path": file, "url": url }));
    }
    println!("{} is bound to {url}", file.display());
    Ok(())
}
