//! `highwater stream retention`.

use super::fork::server_of;
use crate::{output, response};
use anyhow::Result;
use highwater_client::{Nodes, Stream, Verb};
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::time::Duration;

#[derive(Serialize, Deserialize)]
pub struct Policy {
    pub max_age_s: Option<u64>,
    pub max_bytes: Option<u64>,
}

/// Prints the policy, after replacing it if one is given.
pub fn run(stream: &Stream, policy: Option<Policy>, nodes: &Nodes, json: bool) -> Result<()> {
    let (server, path) = server_of(stream, nodes)?;
    let path = format!("/v1/stream/{path}/retention/policy");
    let current = match policy {
        Some(policy) => server.change(Verb::Put, &path, &json!(policy))?,
        None => server.get(&path)?,
    };
    if json {
        return output::json(&current);
    }
    let Policy { max_age_s, max_bytes } = response::parse(&current)?;
    let age = |seconds| humantime::format_duration(Duration::from_secs(seconds)).to_string();
    output::table(&[
        ("max age", max_age_s.map_or("none".to_owned(), age)),
        ("max size", max_bytes.map_or("none".to_owned(), output::bytes)),
        ("retained offset", current["retained_offset"].to_string()),
    ])
}
