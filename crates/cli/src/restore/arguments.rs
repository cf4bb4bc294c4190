//! The flags of `highwater restore`.

use crate::offsite::arguments::PointArguments;
use clap::{ArgGroup, Args};
use std::path::PathBuf;

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("item").args(["database", "stream", "queue"]).requires("result").conflicts_with("data")))]
#[command(group(ArgGroup::new("result").args(["to", "into"]).requires("item").conflicts_with("data")))]
pub struct RestoreArguments {
    /// The URL that `protect` was given. Without PATH, a server's backup directory or the URL of its off-site backup
    #[arg(value_name = "URL")]
    pub backup: PathBuf,
    /// Where to restore the directory, database or file; nothing there is replaced
    #[arg(conflicts_with_all = ["data", "item"], required_unless_present_any = ["data", "item"])]
    path: Option<PathBuf>,
    /// Data directory; must be empty or absent, or hold an interrupted restore
    #[arg(long)]
    pub data: Option<PathBuf>,
    #[command(flatten)]
    pub point: PointArguments,
    /// Restore what is left of a damaged or incomplete backup, name each loss, and exit with status 6
    #[arg(long)]
    pub except_damaged: bool,
    /// Mark the directory as a rehearsal: its server calls nothing outside and changes no bucket
    #[arg(long, conflicts_with = "item")]
    pub rehearsal: bool,
    /// Offload data files to this object store as they arrive. The server needs the same setting
    #[arg(long, value_name = "URL", env = "HIGHWATER_OBJECT_STORE")]
    pub object_store: Option<String>,
    /// Bytes of data files that stay on the disk with --object-store
    #[arg(long, value_name = "BYTES", env = "HIGHWATER_OBJECT_STORE_LOCAL_BYTES", default_value = "16GiB")]
    pub object_store_local_bytes: u64,
    /// Restore only the database with this stream path, or those of a protected directory
    #[arg(long, value_name = "PATH")]
    pub database: Option<String>,
    /// Restore only this stream
    #[arg(long, value_name = "PATH")]
    pub stream: Option<String>,
    /// Restore only this queue
    #[arg(long, value_name = "NAME")]
    pub queue: Option<String>,
    /// Account that owns the queue
    #[arg(long, value_name = "NAME", requires = "queue")]
    pub account: Option<String>,
    /// Write the database, the stream's bytes or the queue's messages to this new file
    #[arg(long, value_name = "FILE")]
    pub to: Option<PathBuf>,
    /// Copy it into the stream or queue with this name on a running server
    #[arg(long, value_name = "NAME")]
    pub into: Option<String>,
    /// Server URL for --into
    #[arg(long, env = "HIGHWATER_URL", default_value = "http://127.0.0.1:4437")]
    pub url: String,
    /// With --into, let the database send the jobs in its outbox, which may have run already
    #[arg(long, requires = "database")]
    pub send_jobs: bool,
    /// Print the result as JSON
    #[arg(long)]
    pub json: bool,
}
