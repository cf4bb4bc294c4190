//! What the executable passes to a run.

use crate::error::Error;
use highwater_sqlite::capture::{Options, Retention};
use std::collections::BTreeSet;
use std::ffi::OsString;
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
    /// The gates.
    pub gate: GateConfig,
    /// Where `/metrics` and `/healthz` are served.
    pub metrics: Option<SocketAddr>,
    /// For each database.
    pub options: Options,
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
    /// Connections that each gate relays at a time. `None` follows the limit on open files.
    pub connections: Option<u32>,
}

/// The two ends of a gate.
#[derive(Debug, Clone)]
pub struct Route {
    /// Where clients connect.
    pub listen: SocketAddr,
    /// The program's address. It is resolved for each connection, because another container may start later.
    pub target: String,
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
    /// Lets a stream be created again if only unusable remains of it are left. Returns whether it did.
    fn abandon_remains(&self, url: &str) -> bool;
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
    /// The relative paths of the databases' files.
    pub databases: BTreeSet<String>,
    /// The same for all other streams, if the listing shows them.
    pub other_streams: Option<BTreeSet<String>>,
}
