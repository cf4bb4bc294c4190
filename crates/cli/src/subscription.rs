//! `highwater subscription`: manages subscriptions, which keep a consumer's offsets in streams and notify it of new
//! data.

use crate::manage::arguments::Target;
use crate::manage::{Server, columns, segment, text};
use crate::output;
use anyhow::Result;
use clap::Subcommand;
use highwater_client::{Nodes, Verb};
use serde_json::{Value, json};

const ROOT: &str = "/v1/stream/__ds";

/// The subscription commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Create a subscription, or move an identical one to the current API key
    Create {
        /// Subscription ID
        id: String,
        /// Follow the streams that match, such as 'orders/*'. ** matches any number of segments
        #[arg(long, required_unless_present = "stream")]
        pattern: Option<String>,
        /// Follow this stream; repeatable
        #[arg(long, value_name = "PATH")]
        stream: Vec<String>,
        /// Send signed notifications to this URL
        #[arg(long, value_name = "URL", required_unless_present = "wake_stream", conflicts_with = "wake_stream")]
        webhook: Option<String>,
        /// Append notifications to this JSON stream, for workers to claim
        #[arg(long, value_name = "PATH")]
        wake_stream: Option<String>,
        /// How long a consumer may work without a heartbeat, from 1 to 600
        #[arg(long, value_name = "SECONDS", default_value_t = 30)]
        lease_seconds: u64,
        /// Free-form description
        #[arg(long)]
        description: Option<String>,
        #[command(flatten)]
        target: Target,
    },
    /// List subscriptions
    List {
        #[command(flatten)]
        target: Target,
    },
    /// Show a subscription, its last error and its cursors
    Show {
        /// Subscription ID
        id: String,
        #[command(flatten)]
        target: Target,
    },
    /// Follow more streams, from their current end
    Add {
        /// Subscription ID
        id: String,
        /// Stream paths
        #[arg(required = true)]
        streams: Vec<String>,
        #[command(flatten)]
        target: Target,
    },
    /// Stop following a stream, unless the pattern matches it
    Remove {
        /// Subscription ID
        id: String,
        /// Stream path
        stream: String,
        #[command(flatten)]
        target: Target,
    },
    /// Delete a subscription and its cursors
    Delete {
        /// Subscription ID
        id: String,
        #[command(flatten)]
        target: Target,
    },
    /// Replace the webhook signing key; the old one stays published for an hour
    RotateKey {
        #[command(flatten)]
        target: Target,
    },
}

/// Runs one command.
pub fn run(command: Command, nodes: &Nodes) -> Result<()> {
    let (Command::Create { target, .. }
    | Command::List { target }
    | Command::Show { target, .. }
    | Command::Add { target, .. }
    | Command::Remove { target, .. }
    | Command::Delete { target, .. }
    | Command::RotateKey { target }) = &command;
    let (server, path) =
        (Server::new(target)?.with_nodes(nodes), |id: &str| format!("{ROOT}/subscriptions/{}", segment(id)));
    let result = match &command {
        Command::Create { id, pattern, stream, webhook, wake_stream, lease_seconds, description, .. } => {
            let settings = json!({
                "type": if webhook.is_some() { "webhook" } else { "pull-wake" },
                "pattern": pattern,
                "streams": stream,
                "webhook": webhook.as_ref().map(|url| json!({ "url": url })),
                "wake_stream": wake_stream,
                "lease_ttl_ms": lease_seconds.saturating_mul(1_000),
                "description": description,
            });
            server.change(Verb::Put, &path(id), &settings)?
        }
        Command::List { .. } => server.get(&format!("{ROOT}/subscriptions"))?,
        Command::Show { id, .. } => server.get(&path(id))?,
        Command::Add { id, streams, .. } => {
            server.change(Verb::Post, &format!("{}/streams", path(id)), &json!({ "streams": streams }))?;
            server.get(&path(id))?
        }
        Command::Remove { id, stream, .. } => {
            server.request(Verb::Delete, &format!("{}/streams/{}", path(id), segment(stream)), None, None)?;
            server.get(&path(id))?
        }
        Command::Delete { id, .. } => {
            // DELETE succeeds for an unknown ID too, which would hide a typo.
            let last = server.get(&path(id))?;
            server.request(Verb::Delete, &path(id), None, None).map(|_| last)?
        }
        Command::RotateKey { .. } => server.change(Verb::Post, &format!("{ROOT}/keys"), &json!({}))?,
    };
    match &command {
        _ if target.json => output::json(&result),
        Command::List { .. } => list(&result["subscriptions"], &["id", "type", "pattern", "stream_count", "status"]),
        Command::Delete { id, .. } => output::table(&[("deleted", id.clone())]),
        Command::RotateKey { .. } => output::table(&[("signing key", text(&result["keys"][0]["kid"]))]),
        _ => show(&result),
    }
}

fn list(items: &Value, fields: &[&str]) -> Result<()> {
    let row = |item: &Value| fields.iter().map(|field| text(&item[field])).collect();
    columns(fields, &Vec::from_iter(items.as_array().into_iter().flatten().map(row)))
}

fn show(subscription: &Value) -> Result<()> {
    let fields = ["id", "description", "pattern", "wake_stream", "lease_ttl_ms", "status", "last_error"];
    let rows = fields
        .map(|field| (field, &subscription[field]))
        .into_iter()
        .chain([("webhook", &subscription["webhook"]["url"])]);
    output::table(&Vec::from_iter(
        rows.filter(|(_, value)| !value.is_null()).map(|(field, value)| (field, text(value))),
    ))?;
    println!();
    list(&subscription["streams"], &["path", "link_type", "acked_offset", "tail_offset"])
}
