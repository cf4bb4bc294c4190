//! What the executable passes to a run.

use crate::error::Error;
use crate::files::LastCommits;
use highwater_sqlite::capture::{Options, Retention};
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

/// Each database has its own descriptors, and its own threads while it starts, ends or is in use.
pub(crate) const DATABASES_MAX: usize = 1_000;

/// The settings of a run.
#[derive(Default)]
#[non_exhaustive]
pub struct Config {
    /// The stream of the file, or the prefix of the directory's streams.
    pub url: String,
    /// The file or the directory.
    pub path: PathBuf,
    /// Which of the two it is.
    pub target: Target,
    /// Further databases, each after its URL.
    pub also: Vec<(String, PathBuf)>,
    /// The patterns of `--leave-alone`.
    pub left_alone: Vec<String>,
    /// The program and its arguments. Without one, the run lasts until a signal.
    pub command: Vec<OsString>,
    /// The name with which the URLs are marked.
    pub deployment: Option<String>,
    /// Whether the program may start without a database.
    pub if_empty: IfEmpty,
    /// The window of every database, in place of its stream's.
    pub retention: Option<Retention>,
    /// The directory's other files.
    pub files: FilesConfig,
    /// The gates.
    pub gate: GateConfig,
    /// Where `/metrics` and `/healthz` are served.
    pub metrics: Option<SocketAddr>,
    /// Gives the allocator's free memory back to the system. It is called every few seconds.
    pub release_memory: Option<fn()>,
    /// For each database.
    pub options: Options,
}

/// How the files of a directory are protected.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct FilesConfig {
    /// `--files`. A URL that has had it needs no flag.
    pub is_wanted: bool,
    /// A larger file uploads in the background. With `None`, responses wait for every file.
    pub wait_bytes: Option<u64>,
    /// The patterns of the files whose writes no response waits for. The default covers only appended text.
    pub logs: Vec<String>,
    /// The user gave `logs`, so they cover every write even if they equal the default.
    pub are_logs_explicit: bool,
    /// `--files-pause`.
    pub may_pause: bool,
}

const LOGS_DEFAULT: &str = "*.log";

impl FilesConfig {
    pub(crate) fn has_default_logs(&self) -> bool {
        !self.are_logs_explicit && self.logs == [LOGS_DEFAULT]
    }
}

impl Default for FilesConfig {
    fn default() -> Self {
        Self {
            is_wanted: false,
            wait_bytes: Some(32 << 20),
            logs: vec![LOGS_DEFAULT.to_owned()],
            are_logs_explicit: false,
            may_pause: false,
        }
    }
}

/// What is captured.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Target {
    /// The file of `db exec --capture`.
    Exec,
    /// A file under `protect`.
    #[default]
    File,
    /// A directory under `protect`.
    Directory {
        /// The patterns of `--exclude`.
        excluded: Vec<String>,
    },
}

/// What a start does if it finds no database.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum IfEmpty {
    /// It starts, unless the URL shows that a database exists elsewhere.
    #[default]
    Check,
    /// `--must-exist`.
    Refuse,
    /// `--start-empty`.
    Start,
}

/// The settings that all gates share.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct GateConfig {
    /// One for each gate.
    pub routes: Vec<Route>,
    /// How long a response may wait without progress.
    pub timeout: Duration,
    /// How long a response may wait in all. After that, responses pass until replication has caught up.
    pub max_wait: Option<Duration>,
    /// Connections that each gate relays at a time. `None` follows the limit on open files.
    pub connections: Option<u32>,
}

/// The two ends of a gate.
#[derive(Debug, Clone)]
pub struct Route {
    /// Where clients connect.
    pub listen: Address<SocketAddr>,
    /// The program's address. It is resolved for each connection, because another container may start later.
    pub target: Address<String>,
}

/// One end of a gate.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum Address<T> {
    /// A host and a port.
    Tcp(T),
    /// The file of a Unix socket.
    Unix(PathBuf),
}

impl<T: fmt::Display> fmt::Display for Address<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(address) => address.fmt(f),
            Self::Unix(path) => write!(f, "unix:{}", path.display()),
        }
    }
}

/// What a start needs of a server or a bucket, beyond single streams.
pub trait Catalog {
    /// Checks the settings for `url`, and writes nothing. An outage is no error.
    fn check(&self, url: &str) -> Result<Contact, Error>;
    /// Checks that `url` can hold a database safely, which may write. An outage is no error.
    fn probe(&self, url: &str) -> Result<(), Error>;
    /// The databases at and below `url`.
    fn list(&self, url: &str) -> Result<Listing, Error>;
    /// Whether Litestream has replicated to `url`, or below it.
    fn has_litestream_replica(&self, url: &str) -> Result<bool, Error>;
    /// Replaces the lost root of a database or a catalog with one that its other objects show. Returns whether it did.
    fn rebuild_root(&self, _url: &str) -> bool {
        false
    }
    /// Lets a stream be created again if only unusable remains of it are left. Returns whether it did.
    fn abandon_remains(&self, url: &str) -> bool;
    /// Where the databases of the directory at `url` end. Without an answer, a start keeps its last files.
    fn last_commits(&self, _url: &str) -> Result<Option<LastCommits>, Error> {
        Ok(None)
    }
    /// Finishes the interrupted rollback of the directory at `url`, unless something was written since.
    fn finish_rollback(&self, _url: &str) -> Result<(), Error> {
        Ok(())
    }
}

/// What [`Catalog::check`] has heard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Contact {
    /// A response.
    Responded,
    /// An outage, or damage.
    Failed,
    /// It needed no request.
    Untried,
}

/// What a URL holds, as that of a directory.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Listing {
    /// The URL itself is a database.
    pub is_database: bool,
    /// The relative paths of the directories whose files are protected. That of the URL itself is empty.
    pub catalogs: BTreeSet<String>,
    /// The relative paths of the databases' files.
    pub databases: BTreeSet<String>,
    /// The same for all other streams, if the listing shows them.
    pub other_streams: Option<BTreeSet<String>>,
}
