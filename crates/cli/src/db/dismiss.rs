//! `highwater db dismiss`: ends the problem of a capture that has vanished, and changes no data.

use super::holder::server::{connect, fetch};
use crate::exit::{self};
use anyhow::Result;
use highwater_api::copies::{Exchange, Intent, REPORTS_MAX, Report, is_captured};
use highwater_client::code::Code;
use highwater_client::{Nodes, Verb};
use serde_json::json;

pub fn run(url: &str, nodes: Option<Nodes>) -> Result<()> {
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
