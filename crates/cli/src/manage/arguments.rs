//! The command line of keys, accounts and plans.

use clap::{Args, Subcommand};
use serde::Serialize;
use std::path::PathBuf;

/// The server and the API key to use with it.
#[derive(Debug, Args)]
pub struct Target {
    /// Server URL
    #[arg(long, env = "HIGHWATER_URL", default_value = "http://127.0.0.1:4437")]
    pub url: String,
    /// Admin API key. Prefer HIGHWATER_TOKEN_FILE or HIGHWATER_TOKEN: other users can see command lines
    #[arg(long)]
    pub key: Option<String>,
    /// Print the result as JSON
    #[arg(long)]
    pub json: bool,
}

/// What can be done with keys.
#[derive(Debug, Subcommand)]
pub enum KeyCommand {
    /// Print a new key for the admin_key_file of a new server or cluster; contacts no server
    Generate,
    /// Create an API key; it is shown only once
    Create {
        /// Comma-separated scopes: read, append, create, snapshot, delete, send, receive, manage, metrics, admin
        #[arg(long, value_delimiter = ',', required = true)]
        scopes: Vec<String>,
        /// Restrict the key to a path prefix, such as app or app/db; repeatable
        #[arg(long)]
        prefix: Vec<String>,
        /// Restrict the key to this account's stream buckets and plan
        #[arg(long)]
        account: Option<String>,
        /// Expire after this duration, such as 90d, 12h, 30m or 45s
        #[arg(long)]
        expires_in: Option<String>,
        /// Free-form description
        #[arg(long, default_value = "")]
        note: String,
        /// Create the key directly in a stopped server's data directory
        #[arg(long, conflicts_with = "key")]
        data: Option<PathBuf>,
        /// Which server.
        #[command(flatten)]
        target: Target,
    },
    /// List the keys, without their secrets
    List {
        /// Which server.
        #[command(flatten)]
        target: Target,
    },
    /// Create or replace a key's credential for the SQS endpoint; the secret is shown only once
    Sqs {
        /// Key ID: the 12 characters after hw_
        id: String,
        /// Which server.
        #[command(flatten)]
        target: Target,
    },
    /// Revoke a key permanently
    Revoke {
        /// Key ID: the 12 characters after hw_
        id: String,
        /// Allow revoking the last admin key, or the last key, which returns loopback listeners to open mode
        #[arg(long)]
        last: bool,
        /// Which server.
        #[command(flatten)]
        target: Target,
    },
    /// Set or remove a key's expiry
    Expire {
        /// Key ID: the 12 characters after hw_
        id: String,
        /// Expire after this duration, such as 90d, 12h, 30m or 45s
        #[arg(long = "in", required_unless_present = "never", conflicts_with = "never")]
        expires_in: Option<String>,
        /// Remove the expiry
        #[arg(long)]
        never: bool,
        /// Which server.
        #[command(flatten)]
        target: Target,
    },
}

/// What can be done with accounts.
#[derive(Debug, Subcommand)]
pub enum AccountCommand {
    /// Create an account
    Create {
        /// Name
        name: String,
        /// Plan name
        #[arg(long)]
        plan: String,
        /// Bucket (first path segment) owned by the account; repeatable
        #[arg(long)]
        bucket: Vec<String>,
        /// Which server.
        #[command(flatten)]
        target: Target,
    },
    /// List accounts and their storage usage
    List {
        /// Which server.
        #[command(flatten)]
        target: Target,
    },
    /// Show what an account uses of each limit
    Usage {
        /// Name
        name: String,
        /// Which server.
        #[command(flatten)]
        target: Target,
    },
    /// Change an account
    Set {
        /// Name
        name: String,
        /// Plan name
        #[arg(long)]
        plan: Option<String>,
        /// Replace the account's stream buckets; repeatable
        #[arg(long)]
        bucket: Vec<String>,
        /// Remove all stream buckets from the account, keeping their streams
        #[arg(long, conflicts_with = "bucket")]
        no_buckets: bool,
        /// Disable the account's keys
        #[arg(long, conflicts_with = "active")]
        revoked: bool,
        /// Re-enable the account's keys
        #[arg(long)]
        active: bool,
        /// Which server.
        #[command(flatten)]
        target: Target,
    },
    /// Delete an account that has no stream buckets or valid keys
    Delete {
        /// Name
        name: String,
        /// Which server.
        #[command(flatten)]
        target: Target,
    },
}

/// Limits, each a number, `none` or `default`. The fields have the server's names.
#[derive(Debug, Args, Serialize)]
pub struct Limits {
    /// Storage quota per account in bytes
    #[arg(long, value_name = "BYTES")]
    pub storage_bytes_max: Option<String>,
    /// Average requests per second
    #[arg(long, value_name = "REQUESTS")]
    pub requests_per_second: Option<String>,
    /// Maximum burst of requests
    #[arg(long, value_name = "REQUESTS")]
    pub requests_burst: Option<String>,
    /// Average appended bytes per second
    #[arg(long, value_name = "BYTES")]
    pub append_bytes_per_second: Option<String>,
    /// Copies of the default spool, and the most that any new spool may have
    #[arg(long, value_name = "COUNT")]
    pub replicas: Option<String>,
    /// Streams and forks (default: 100000)
    #[arg(long, value_name = "COUNT")]
    pub streams_max: Option<String>,
    /// Queues (default: 1000)
    #[arg(long, value_name = "COUNT")]
    pub queues_max: Option<String>,
    /// Spools, including `default` (default: 8)
    #[arg(long, value_name = "COUNT")]
    pub spools_max: Option<String>,
    /// Messages in all queues (default: 10000000)
    #[arg(long, value_name = "COUNT")]
    pub messages_max: Option<String>,
    /// Dedup keys in all queues (default: 200000)
    #[arg(long, value_name = "COUNT")]
    pub dedup_keys_max: Option<String>,
    /// Schedules of recurring messages (default: 1000)
    #[arg(long, value_name = "COUNT")]
    pub schedules_max: Option<String>,
    /// Outbox sources in all queues (default: 10000)
    #[arg(long, value_name = "COUNT")]
    pub outbox_sources_max: Option<String>,
    /// Subscriptions (default: 100)
    #[arg(long, value_name = "COUNT")]
    pub subscriptions_max: Option<String>,
    /// Streams linked to subscriptions (default: 20000)
    #[arg(long, value_name = "COUNT")]
    pub subscription_links_max: Option<String>,
    /// Requests in progress on each node, including long polls (default: 4096)
    #[arg(long, value_name = "COUNT")]
    pub open_requests_max: Option<String>,
}

/// What can be done with plans.
#[derive(Debug, Subcommand)]
pub enum PlanCommand {
    /// Create a plan; an omitted limit has its default, or else is unlimited
    Create {
        /// Name
        name: String,
        /// What it grants.
        #[command(flatten)]
        limits: Limits,
        /// Which server.
        #[command(flatten)]
        target: Target,
    },
    /// List the plans
    List {
        /// Which server.
        #[command(flatten)]
        target: Target,
    },
    /// Change a plan's limits with immediate effect; `none` removes a limit and `default` resets it
    Set {
        /// Name
        name: String,
        /// The new limits; `none` takes one away.
        #[command(flatten)]
        limits: Limits,
        /// Which server.
        #[command(flatten)]
        target: Target,
    },
    /// Delete an unused plan
    Delete {
        /// Name
        name: String,
        /// Which server.
        #[command(flatten)]
        target: Target,
    },
}
