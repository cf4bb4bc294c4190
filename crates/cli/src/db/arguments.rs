//! The command line of `highwater db`.

use super::times::{self, Window};
use crate::addresses::Operand;
use clap::Subcommand;
use highwater_base::Millis;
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
    /// Run a program that loads the extension: restore or catch up first, and send pending commits and jobs afterwards
    ///
    /// For a program that does not load it, use `highwater protect`, or add --capture.
    Exec(super::exec::Arguments),
    /// Show a database's replication status
    Status {
        /// Database file, directory, or the URL of either
        #[arg(value_name = "PATH_OR_URL")]
        file: Operand,
        /// Exit with status 5 unless every database is protected
        #[arg(long)]
        check: bool,
        /// Print the status as JSON
        #[arg(long)]
        json: bool,
    },
    /// Show or change the name that `protect --deployment` has given a URL
    Deployment(super::deployment::Arguments),
    /// Stop reporting a vanished capture, a lost upload or database, or an unfinished rollback, and rebuild a lost root; deletes nothing
    Dismiss {
        /// Stream URL of the database or of a protected directory; for lost uploads, the path of the directory
        url: Operand,
    },
    /// Send a database's pending commits and outbox messages
    Push {
        /// Database file, or a directory for all databases below it
        file: PathBuf,
        /// Timeout in seconds; waits indefinitely by default
        #[arg(long)]
        timeout_s: Option<u64>,
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
    /// Make this machine's copy the writer, after the current writer has sent its commits
    Promote {
        /// Database file, or a directory for all databases below it
        file: PathBuf,
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
    /// Restore a database, a protected directory, or one of its files
    Restore(super::restore::Arguments),
    /// Create a writable copy of a database on its server, without copying its pages
    Branch {
        /// Stream URL of the database
        #[arg(value_name = "SOURCE_URL")]
        source: String,
        /// Stream URL or path for the branch, on the same server; must not exist, except with --replace
        #[arg(value_name = "NEW_URL")]
        url: String,
        /// Branch from this commit instead of the last
        #[arg(long, value_name = "N")]
        commit: Option<std::num::NonZeroU64>,
        /// Branch from the last commit made by this time, such as "2026-03-01 14:30" (UTC) or "10m ago"
        #[arg(long, value_name = "TIME", value_parser = times::restore_time, conflicts_with = "commit")]
        at: Option<Millis>,
        /// Delete an earlier branch of the same source at NEW_URL, with all that was written to it
        #[arg(long)]
        replace: bool,
        /// Have the server delete the branch after this time, such as 12h or 7d
        #[arg(long, value_name = "DURATION", value_parser = times::lifetime)]
        expires: Option<u64>,
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
    /// Make an earlier state of a database the current one, as a new commit that can be undone
    Rollback(super::rollback::Arguments),
    /// Move a database, or those of a protected directory, between a bucket and a server
    Move(super::relocate::Arguments),
    /// Delete a database and its history from the server or bucket
    Delete {
        /// URL of a database, or of a directory
        url: Operand,
        /// Delete all the databases of a directory
        #[arg(long)]
        recursive: bool,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
    /// List the databases on a server or in a bucket, with their branches, size, last commit and restore window
    List {
        /// Server URL, a stream URL or path that the listed ones begin with, or a folder in a bucket
        #[arg(env = "HIGHWATER_URL", default_value = "http://127.0.0.1:4437")]
        url: String,
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
    /// Compare a database with its stream, page by page
    Verify {
        /// Database file, or a directory. For the URL of either, check that it can be restored
        #[arg(value_name = "PATH_OR_URL")]
        file: Operand,
        /// Stream URL [default: the path's own]
        url: Option<String>,
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
    /// List the commits and the changes of files that can be restored
    History {
        /// Database file, directory, or the URL of either
        #[arg(value_name = "PATH_OR_URL")]
        url: Operand,
        /// How many of the last commits to list
        #[arg(long, default_value_t = 20)]
        limit: usize,
        /// End the list at this time
        #[arg(long, value_name = "TIME", value_parser = times::time)]
        until: Option<Millis>,
        /// Of a directory, list only the versions of this file, such as media/a.jpg
        #[arg(long, value_name = "NAME")]
        only: Option<PathBuf>,
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
    /// Keep a read-only replica up to date until interrupted
    Follow {
        /// Stream URL
        url: String,
        /// Path for the replica, which any SQLite can read
        file: PathBuf,
        /// Print a JSON line for each update
        #[arg(long)]
        json: bool,
    },
    /// Show or set how far back a database or a directory can be restored
    Retention {
        /// Database file, directory, or the URL of either
        #[arg(value_name = "PATH_OR_URL")]
        file: Operand,
        /// A duration such as 7d or 0, or "forever"; older history is deleted at the next snapshot
        #[arg(value_parser = times::window)]
        window: Option<Window>,
        /// With a URL, fence its writer without asking
        #[arg(long)]
        yes: bool,
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
    /// Take a snapshot now, replace a corrupt one, and apply retention
    Snapshot {
        /// Database file, directory, or the URL of either
        #[arg(value_name = "PATH_OR_URL")]
        file: Operand,
        /// With a URL, fence its writer without asking
        #[arg(long)]
        yes: bool,
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
    /// Replicate changes that another program made to a closed database
    Adopt {
        /// Database file
        file: PathBuf,
        /// Adopt the file even if it lacks commits from before a crash
        #[arg(long)]
        force: bool,
        /// Timeout in seconds for sending; waits indefinitely by default
        #[arg(long)]
        timeout_s: Option<u64>,
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
    /// Continue from a closed database's file, with its newer commits and jobs, after its server was restored
    Rejoin {
        /// Database file, or a directory of databases
        file: PathBuf,
        /// The server's new URL, if it has changed
        #[arg(long, value_name = "URL")]
        server: Option<String>,
        /// Timeout in seconds for sending; waits indefinitely by default
        #[arg(long)]
        timeout_s: Option<u64>,
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
    /// Copy a database that was stopped or set aside, with the commits that its stream lacks, to a plain SQLite file
    ExportLost {
        /// Database file
        file: PathBuf,
        /// Path for the copy [default: FILE with the extension .lost.db]
        output: Option<PathBuf>,
        /// Export this file of lost/, as `db status` lists it, instead of the newest
        #[arg(long, value_name = "NAME")]
        from: Option<PathBuf>,
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
    /// Point a database at its stream's new address
    SetUrl {
        /// Database file
        file: PathBuf,
        /// Stream URL
        url: String,
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
}
