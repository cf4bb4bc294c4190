//! `highwater subscription`: manages subscriptions, which keep a consumer's offsets in streams and notify it of new
//! data.

use crate::manage::arguments::Target;
use crate::manage::{Server, columns, segment, text};
use crate::{output, response};
use anyhow::Result;
use clap::Subcommand;
use highwater_api::subscriptions::{Link, SigningKeys, Subscription, SubscriptionList};
use highwater_client::{Nodes, Verb};
use serde_json::json;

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
        Command::List { .. } => list(response::parse(&result)?),
        Command::Delete { id, .. } => output::table(&[("deleted", id.clone())]),
        Command::RotateKey { .. } => {
            let SigningKeys { keys } = response::parse(&result)?;
            output::table(&[("signing key", text(&keys.first().map(|key| &key.kid)))])
        }
        _ => show(response::parse(&result)?),
    }
}

fn list(SubscriptionList { subscriptions }: SubscriptionList) -> Result<()> {
    let row = |one: Subscription| vec![one.id, one.r#type, text(&one.pattern), text(&one.stream_count), one.status];
    columns(&["id", "type", "pattern", "stream_count", "status"], &Vec::from_iter(subscriptions.into_iter().map(row)))
}

fn show(subscription: Subscription) -> Result<()> {
    let rows = [
        ("id", Some(subscription.id)),
        ("description", subscription.description),
        ("pattern", subscription.pattern),
        ("wake_stream", subscription.wake_stream),
        ("lease_ttl_ms", Some(subscription.lease_ttl_ms.to_string())),
        ("status", Some(subscription.status)),
        ("last_error", subscription.last_error),
        ("webhook", subscription.webhook.map(|webhook| webhook.url)),
    ];
    output::table(&Vec::from_iter(rows.into_iter().filter_map(|(name, value)| Some((name, value?)))))?;
    println!();
    let row = |link: Link| vec![link.path, link.link_type, link.acked_offset, link.tail_offset];
    let rows = Vec::from_iter(subscription.streams.into_iter().flatten().map(row));
    columns(&["path", "link_type", "acked_offset", "tail_offset"], &rows)
}
