//! `highwater db dismiss`: ends the problem of a capture that has vanished or of a lost upload, and changes no data.

use super::holder::server::{connect, fetch};
use super::{held_push, holder};
use crate::addresses::Operand;
use crate::exit::{self};
use anyhow::{Result, ensure};
use highwater_api::copies::{Exchange, Intent, REPORTS_MAX, Report, is_captured};
use highwater_client::code::Code;
use highwater_client::{Nodes, Verb};
use highwater_protect::files;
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
        _ => dismiss_captures(&operand.url, nodes),
    }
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
