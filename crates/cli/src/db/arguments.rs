//! The command line of `highwater db`.

use clap::Subcommand;
use std::path::PathBuf;

/// What can be done with a database.
#[derive(Debug, Subcommand)]
pub enum DbCommand {
    /// Bind a new or an existing database file to a stream
    Bind {
        /// Database file; created if missing
        file: PathBuf,
        /// Stream URL; the stream is created if missing
        url: String,
        /// Page size of a new file in bytes
        #[arg(long)]
        page_size: Option<u32>,
        /// Auto-vacuum mode of a new file
        #[arg(long, value_parser = ["none", "full", "incremental"])]
        auto_vacuum: Option<String>,
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
    /// Show a database's replication status
    Status {
        /// Database file
        file: PathBuf,
        /// Print the status as JSON
        #[arg(long)]
        json: bool,
    },
    /// Send a closed database's pending commits
    Push {
        /// Database file
        file: PathBuf,
        /// Timeout in seconds; waits indefinitely by default
        #[arg(long)]
        timeout_s: Option<u64>,
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
    /// Rebuild a database from its stream
    Restore {
        /// Stream URL
        url: String,
        /// Path for the restored database; must not exist
        file: PathBuf,
        /// Write a plain SQLite file that is not bound to the stream and can never claim it
        #[arg(long)]
        detached: bool,
        /// Restore the database as of this commit; implies --detached
        #[arg(long, value_name = "N")]
        commit: Option<std::num::NonZeroU64>,
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
    /// Compare a database with its stream, page by page
    Verify {
        /// Database file; must not be open
        file: PathBuf,
        /// Stream URL
        url: String,
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
}
