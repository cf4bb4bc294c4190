//! `highwater stream token`.

use super::fork::server_of;
use crate::output;
use anyhow::{Context as _, Result};
use highwater_client::{Nodes, Stream, Verb};
use serde_json::json;

pub fn run(
    stream: &Stream,
    is_prefix: bool,
    scopes: &[String],
    expires_in_s: u64,
    nodes: &Nodes,
    json: bool,
) -> Result<()> {
    let (server, path) = server_of(stream, nodes)?;
    let mut request = json!({ "scopes": scopes, "expires_in_s": expires_in_s });
    request[if is_prefix { "prefix" } else { "stream" }] =
        percent_encoding::percent_decode_str(path).decode_utf8()?.into();
    let created = server.change(Verb::Post, "/v1/tokens", &request)?;
    if json {
        return output::json(&created);
    }
    println!("{}", output::escape(created["token"].as_str().context("the response has no token")?));
    Ok(())
}
