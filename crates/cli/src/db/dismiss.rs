//! `highwater db dismiss`: accepts a vanished capture, a loss or an unfinished rollback, and changes no data.

use super::failure::failure;
use super::holder::server::{connect, fetch};
use super::{held_push, holder, whole};
use crate::addresses::Operand;
use crate::exit::{self};
use anyhow::{Result, ensure};
use highwater_api::copies::{Exchange, Intent, REPORTS_MAX, Report, is_captured};
use highwater_client::code::Code;
use highwater_client::{Nodes, Verb};
use highwater_protect::counted;
use highwater_protect::ownership::record_at;
use highwater_protect::{files, record};
use highwater_sqlite::capture::{Deadline, Options};
use serde_json::json;
use std::path::Path;
use std::time::Duration;

/// How long `protect` may take to record a dismissal.
const RECORD_TIMEOUT: Duration = Duration::from_secs(60);

pub fn run(operand: &Operand, nodes: Option<Nodes>) -> Result<()> {
    match files::Status::of(&operand.path) {
        // A directory may have the same path as its stream on a server.
        Some(status) if !status.incomplete.is_empty() || status.url != operand.url.trim_end_matches('/') => {
            dismiss_losses(&operand.path, &status)
        }
        _ => {
            let url = operand.url.trim_end_matches('/');
            holder::of(url, nodes.as_ref()).contact()?;
            let rebuilt = rebuild_roots(url);
            if dismiss_in_record(url, nodes.as_ref())? {
                // A root that stays lost must not keep another report from ending.
                if let Err(error) = rebuilt {
                    eprintln!("highwater: warning: {error:#}");
                }
                return Ok(());
            }
            if rebuilt? { Ok(()) } else { dismiss_captures(&operand.url, nodes) }
        }
    }
}

/// Accepts that nothing shows whether the last objects of a stream were lost with its root. Returns whether any was.
fn rebuild_roots(url: &str) -> Result<bool> {
    let rootless = holder::of(url, None).without_roots()?;
    let mut failed = Vec::new();
    for url in &rootless {
        if holder::of(url, None).rebuild_root() {
            println!("the root of {url} is rebuilt from its other objects");
        } else {
            failed.push(url.as_str());
        }
    }
    ensure!(
        failed.is_empty(),
        "the root of {} cannot be rebuilt. Check the encryption key. If that is right, too little is left, and only a \
         start with --adopt on the machine that wrote last can begin a new history, with what that machine has",
        failed.join(", ")
    );
    Ok(!rootless.is_empty())
}

/// Accepts a directory's lost members and its unfinished rollback. Returns whether it had any.
fn dismiss_in_record(url: &str, nodes: Option<&Nodes>) -> Result<bool> {
    let options = Options { nodes: nodes.cloned(), timeout: Deadline::LISTING, ..Options::default() };
    let before = record::read(url, &options).map_err(failure)?;
    let unlisted = whole::unlisted_members(url, &before, nodes)?;
    let lost = &before.lost | &unlisted;
    let rollback = before.rollback.filter(|rollback| !rollback.finished);
    if lost.is_empty() && rollback.is_none() {
        return Ok(false);
    }
    let updated = record_at(url, &options).map_err(failure)?.update(|record| {
        record.members.retain(|member| !unlisted.contains(member));
        record.lost.retain(|member| !lost.contains(member));
        record.lost_history.extend(lost.iter().cloned());
        record.rollback.take_if(|it| Some(&*it) == rollback.as_ref());
    });
    updated.map_err(exit::of)?;
    if !lost.is_empty() {
        println!("{url} no longer reports its {}", counted(lost.len(), "lost member"));
    }
    if rollback.is_some() {
        println!("{url} stays as the interrupted command has left it");
    }
    println!("a running `protect` notices that within about a minute");
    Ok(true)
}

fn dismiss_losses(root: &Path, status: &files::Status) -> Result<()> {
    // A run that has just started has not published its losses yet.
    if status.running || !status.incomplete.is_empty() {
        ensure!(status.running, "only `highwater protect` can record this; start it on {} first", root.display());
        let request = files::Status::request_dismissal(root)?;
        held_push::wait(root, Some(RECORD_TIMEOUT), |_| Ok(!request.exists()))?;
    }
    println!("{} reports no lost upload now", root.display());
    Ok(())
}

fn dismiss_captures(url: &str, nodes: Option<Nodes>) -> Result<()> {
    holder::of(url, None).require_server("dismissing a vanished writer", "A bucket does not watch its writers")?;
    let (server, path) = connect(url, nodes)?;
    let path = path.trim_end_matches('/');
    let mut databases = fetch(&server, path)?;
    databases.retain(|database| {
        database.path.strip_prefix(path).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    });
    if databases.is_empty() {
        return Err(exit::coded(Code::NotFound, format!("there is no database at or below {url}")));
    }
    let mut reports = Vec::new();
    for database in databases {
        for copy in database.copies.into_iter().filter(|copy| !copy.live && is_captured(&copy.id)) {
            let path = database.path.clone();
            reports.push((
                Report { path, id: copy.id, commit: copy.commit, intent: Intent::Close, ..Report::default() },
                copy.host,
            ));
        }
    }
    if reports.is_empty() {
        println!("no capture of {url} has stopped reporting");
    }
    for reports in reports.chunks(REPORTS_MAX) {
        let exchange =
            Exchange { reports: reports.iter().map(|(report, _)| report.clone()).collect(), ..Exchange::default() };
        server.change(Verb::Post, "/v1/databases/copies", &json!(exchange))?;
        for (report, host) in reports {
            println!("{}: the capture on {host} is no longer expected", report.path);
        }
    }
    Ok(())
}
