//! The command lines of `highwater queue` and `highwater spool`.

use crate::nodes::WithNodes;
use clap::builder::BoolishValueParser;
use clap::{Args, Subcommand, value_parser};
use serde::Serialize;
use serde_json::{Value, json};
use std::ffi::OsString;
use std::path::PathBuf;

#[derive(Debug, Args)]
#[command(after_help = "The API key comes from HIGHWATER_TOKEN_FILE or HIGHWATER_TOKEN.")]
pub struct Connection<C: Subcommand> {
    #[command(flatten)]
    pub inner: WithNodes<C>,
    /// Server URL
    #[arg(long, global = true, env = "HIGHWATER_URL", default_value = "http://127.0.0.1:4437")]
    pub url: String,
    /// Act for this account; needs an admin key
    #[arg(long, global = true)]
    pub account: Option<String>,
    /// Print the result as JSON
    #[arg(long, global = true)]
    pub json: bool,
}

#[derive(Debug, Subcommand)]
pub enum QueueCommand {
    /// Create a queue, or accept an existing one that has the given settings
    Create {
        name: String,
        /// The spool that stores it [default: default]
        #[arg(long)]
        spool: Option<String>,
        /// Deliver each group in order, one message at a time
        #[arg(long)]
        ordered: bool,
        #[command(flatten)]
        settings: Settings,
    },
    /// Change a queue's settings
    Set {
        name: String,
        #[command(flatten)]
        settings: Settings,
    },
    /// List queues
    List { prefix: Option<String> },
    /// Show a queue's settings and statistics
    Show { name: String },
    /// Delete a queue and its messages
    Delete { name: String },
    /// Send a message and print its ID
    Send(Send),
    /// Lease messages and print them
    Receive {
        name: String,
        /// How many at most
        #[arg(long, default_value_t = 1)]
        max: usize,
        /// How long to wait for the first
        #[arg(long, default_value_t = 0)]
        wait_seconds: u64,
        #[command(flatten)]
        lease: Lease,
    },
    /// Delete a leased message
    Ack { name: String, lease: String },
    /// Count a failed attempt and deliver the message again
    Nack {
        name: String,
        lease: String,
        /// In place of the queue's retry delay
        #[arg(long)]
        delay_seconds: Option<u64>,
        /// Shown with the message
        #[arg(long)]
        reason: Option<String>,
    },
    /// Return a leased message without counting an attempt
    Release { name: String, lease: String },
    /// Deliver a leased message again after this many seconds, without counting an attempt
    Snooze { name: String, lease: String, seconds: u64 },
    /// Let a lease end this many seconds from now
    Extend { name: String, lease: String, seconds: u64 },
    /// Give up on a leased message
    DeadLetter { name: String, lease: String, reason: Option<String> },
    /// Run a command for each message
    ///
    /// The command gets the body on standard input, and HIGHWATER_MESSAGE_ID, HIGHWATER_ATTEMPTS and HIGHWATER_ATTRIBUTES
    /// (JSON) in its environment. The lease is extended while it runs. Exit status 0 acks the message; any other nacks it.
    /// If the queue has no retry delay, the worker backs off exponentially. After a timeout or a lost lease, the command
    /// gets SIGTERM, and SIGKILL two seconds later. No process that it starts outlives the job or the worker.
    /// Ctrl-C or SIGTERM lets the command finish. A second one kills it and releases the message.
    Work(Work),
    /// Print messages without leasing them
    Browse {
        name: String,
        /// Only messages in this state
        #[arg(long, value_parser = ["ready", "delayed", "leased", "dead"])]
        state: Option<String>,
        /// How many at most
        #[arg(long, default_value_t = 100)]
        limit: usize,
    },
    /// Delete one message by its ID
    DeleteMessage { name: String, id: u64 },
    /// Delete all messages, including leased ones
    Purge {
        name: String,
        /// Also forget the dedup keys
        #[arg(long)]
        clear_dedup: bool,
    },
    /// Stop delivering messages. Sends and settles go on
    Pause { name: String },
    /// Deliver messages again
    Resume { name: String },
    /// Send a message at each tick of a cron expression
    Schedule(Schedule),
    /// List a queue's schedules
    Schedules { name: String },
    /// Delete a schedule
    Unschedule { name: String, schedule: String },
    /// Make dead messages deliverable again, and wait for that
    Redrive {
        name: String,
        /// Only the message with this ID; repeatable
        #[arg(long)]
        id: Vec<u64>,
        /// The target queue [default: where each message failed]
        #[arg(long)]
        to: Option<String>,
        /// How many at most
        #[arg(long)]
        max: Option<u64>,
        /// How many per second at most
        #[arg(long)]
        rate_per_second: Option<u64>,
    },
    /// Move a queue to another spool while it is in use, and wait for that
    Move {
        name: String,
        spool: String,
        /// Also move its dead-letter queue, and the other queues that use that one
        #[arg(long)]
        linked: bool,
    },
    /// List a queue's recent redrives and moves
    Tasks { name: String },
    /// Show a redrive or a move
    Task {
        id: String,
        /// Cancel it
        #[arg(long)]
        cancel: bool,
    },
}

#[derive(Debug, Args, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Settings {
    /// How long a receive leases a message
    #[arg(long)]
    lease_seconds: Option<u64>,
    /// How long a message is kept
    #[arg(long)]
    retention_seconds: Option<u64>,
    /// The delay of new messages
    #[arg(long)]
    delay_seconds: Option<u64>,
    /// Failed deliveries after which a message is dead
    #[arg(long)]
    max_attempts: Option<u64>,
    /// How long a dedup key is remembered
    #[arg(long)]
    dedup_window_seconds: Option<u64>,
    /// The queue that takes dead messages, or none
    #[arg(long, value_parser = |text: &str| clearable(text, |name| Some(name.into())))]
    #[serde(skip_serializing_if = "Option::is_none")]
    dead_letter: Option<Value>,
    /// Seconds of delay after a nack, doubling from MIN to MAX, or none
    #[arg(long, value_name = "MIN,MAX", value_parser = |text: &str| clearable(text, range))]
    #[serde(skip_serializing_if = "Option::is_none")]
    retry_delay: Option<Value>,
    /// Reject sends above this many messages, or none
    #[arg(long, value_parser = |text: &str| clearable(text, |text| number("messages", text)))]
    #[serde(skip_serializing_if = "Option::is_none")]
    max_messages: Option<Value>,
    /// Reject sends above this many bytes, or none
    #[arg(long, value_parser = |text: &str| clearable(text, |text| number("bytes", text)))]
    #[serde(skip_serializing_if = "Option::is_none")]
    max_bytes: Option<Value>,
    /// Lease at most this many messages at once, or none
    #[arg(long, value_parser = |text: &str| clearable(text, |text| number("messages", text)))]
    #[serde(skip_serializing_if = "Option::is_none")]
    max_in_flight: Option<Value>,
    /// Lease at most this many messages of one group at once, or none
    #[arg(long, value_parser = |text: &str| clearable(text, |text| number("messages", text)))]
    #[serde(skip_serializing_if = "Option::is_none")]
    max_in_flight_per_group: Option<Value>,
    /// Deliver at most this many messages a second, such as 20 or 0.5, or none
    #[arg(long, value_parser = rate)]
    #[serde(skip_serializing_if = "Option::is_none")]
    max_deliveries_per_second: Option<Value>,
    /// Turn expired messages into dead letters instead of deleting them
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true", value_parser = BoolishValueParser::new())]
    #[serde(skip_serializing_if = "Option::is_none")]
    dead_letter_expired: Option<bool>,
    /// Keep delivering while no majority is reachable; an acked message may then be repeated
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true", value_parser = BoolishValueParser::new())]
    #[serde(skip_serializing_if = "Option::is_none")]
    receive_without_majority: Option<bool>,
    /// After a restart or failover, deliver nothing for this long, so that workers keep their running jobs
    #[arg(long)]
    #[serde(skip_serializing_if = "Option::is_none")]
    retake_seconds: Option<u64>,
}

#[derive(Debug, Args)]
pub struct Schedule {
    pub name: String,
    /// The schedule's name. One with the same name is replaced
    pub schedule: String,
    /// Five cron fields, or six with seconds first, or a name such as @daily
    pub cron: String,
    /// The body of each message
    #[arg(default_value = "")]
    pub body: String,
    /// An IANA time zone
    #[arg(long, default_value = "UTC")]
    pub time_zone: String,
    /// Skip a tick while a message with this key is ready, delayed or leased
    #[arg(long)]
    pub unique_key: Option<String>,
    /// The messages' group
    #[arg(long)]
    pub group: Option<String>,
    /// 0 to 9, higher first
    #[arg(long, default_value_t = 0)]
    pub priority: u8,
    /// Expire each message this long after it is due
    #[arg(long)]
    pub ttl_seconds: Option<u64>,
    /// Repeatable
    #[arg(long, value_name = "NAME=VALUE", value_parser = attribute)]
    pub attribute: Vec<(String, String)>,
}

fn clearable(text: &str, parse: fn(&str) -> Option<Value>) -> Result<Value, &'static str> {
    if text == "none" {
        Ok(Value::Null)
    } else {
        parse(text).ok_or("use whole numbers, with a unit for sizes and durations, or none")
    }
}

fn number(unit: &str, text: &str) -> Option<Value> {
    crate::values::number(unit, text).ok().map(Value::from)
}

fn rate(text: &str) -> Result<Value, &'static str> {
    let parse = |text: &str| text.trim().parse().ok().and_then(serde_json::Number::from_f64).map(Value::Number);
    clearable(text, parse).map_err(|_| "use a number, such as 20 or 0.5, or none")
}

fn range(text: &str) -> Option<Value> {
    let (min, max) = text.split_once(',').unwrap_or((text, text));
    Some(json!({"min": number("seconds", min)?, "max": number("seconds", max)?}))
}

fn attribute(text: &str) -> Result<(String, String), &'static str> {
    text.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned())).ok_or("expected NAME=VALUE")
}

#[derive(Debug, Args)]
pub struct Send {
    pub name: String,
    /// The body [default: standard input]
    pub body: Option<OsString>,
    /// Send each non-empty line of standard input as a message
    #[arg(long, conflicts_with_all = ["body", "dedup_key"])]
    pub lines: bool,
    /// Makes retries safe; the queue needs a dedup window
    #[arg(long)]
    pub dedup_key: Option<String>,
    /// Store nothing while a message with this key is ready, delayed or leased
    #[arg(long, conflicts_with = "lines")]
    pub unique_key: Option<String>,
    /// If that message may have been delivered, keep this one and let it wait
    #[arg(long, requires = "unique_key")]
    pub follow_up: bool,
    /// The message's group
    #[arg(long)]
    pub group: Option<String>,
    /// 0 to 9, higher first
    #[arg(long, default_value_t = 0)]
    pub priority: u8,
    /// In place of the queue's delay
    #[arg(long)]
    pub delay_seconds: Option<u64>,
    /// Drop the message this long after it is due
    #[arg(long)]
    pub ttl_seconds: Option<u64>,
    /// Repeatable
    #[arg(long, value_name = "NAME=VALUE", value_parser = attribute)]
    pub attribute: Vec<(String, String)>,
}

#[derive(Debug, Args)]
pub struct Lease {
    /// In place of the queue's lease
    #[arg(long)]
    pub lease_seconds: Option<u64>,
    /// Only messages of this group; repeatable
    #[arg(long)]
    pub group: Vec<String>,
}

#[derive(Debug, Args)]
pub struct Work {
    pub name: String,
    /// Commands that run at once
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u16).range(1..=256))]
    pub concurrency: u16,
    /// Exit when no message is ready, not even behind a delivery limit
    #[arg(long)]
    pub until_empty: bool,
    /// Stop a command that runs longer, and count a failed attempt
    #[arg(long)]
    pub timeout_seconds: Option<u64>,
    /// After exit status 75, deliver the message again this much later, without counting an attempt
    #[arg(long)]
    pub snooze_seconds: Option<u64>,
    #[command(flatten)]
    pub lease: Lease,
    /// The program and its arguments; no shell is involved
    #[arg(last = true, required = true)]
    pub command: Vec<OsString>,
}

#[derive(Debug, Subcommand)]
pub enum SpoolCommand {
    /// Create a spool. Its two numbers cannot be changed later
    Create {
        name: String,
        /// Nodes that hold the data, including the primary
        #[arg(long, alias = "num-replicas")]
        replicas: u8,
        /// Other copies that confirm each write
        #[arg(long, alias = "num-sync")]
        sync: u8,
    },
    /// List spools
    List,
    /// Show a spool's copies and elections
    Show { name: String },
    /// Delete a spool that has no queues
    Delete { name: String },
    /// Make another copy the primary, without loss
    Handover {
        name: String,
        /// The node [default: the copy with the least lag]
        #[arg(long)]
        to: Option<u64>,
    },
    /// Elect a primary although too few copies remain
    Promote {
        name: String,
        /// Confirm that acknowledged writes may be lost
        #[arg(long, required = true)]
        accept_loss: bool,
    },
    /// Move the copy on a node to another node
    ReplaceCopy {
        name: String,
        node: u64,
        /// The new node [default: any free one]
        #[arg(long)]
        to: Option<u64>,
    },
    /// Print all messages of a diverged copy as JSON lines, including those that the spool kept
    ExportLost {
        /// A directory under DATA/divergent
        directory: PathBuf,
    },
}
