//! `highwater backup take-over`: makes a cluster the owner of its off-site backup.

use crate::manage::Server;
use crate::manage::arguments::Target;
use crate::output;
use anyhow::Result;
use highwater_client::Verb;
use serde_json::json;
use std::time::Duration;

/// The server responds after a restore point, which may need an upload of everything.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(86_400);

pub fn run(target: &Target) -> Result<()> {
    eprintln!(
        "highwater: waiting for a restore point. The upload goes on without this command; see `highwater status`"
    );
    let server = Server::with_timeout(target, RESPONSE_TIMEOUT)?;
    let response = server.change(Verb::Post, "/v1/admin/offsite/take-over", &json!({}))?;
    if target.json {
        return output::json(&response);
    }
    println!("This server or cluster owns the off-site backup, and a restore returns its data.");
    Ok(())
}
