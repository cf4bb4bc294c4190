//! Replicated databases for Rust applications, as ordinary [`rusqlite`] connections.
//!
//! ```
//! use highwater_sqlite::db::{self, NewMessage, Options};
//! use std::time::Duration;
//!
//! let url = "http://127.0.0.1:4437/v1/stream/shop/db";
//! # let running = include!(concat!(env!("CARGO_MANIFEST_DIR"), "/../client/tests/doc_server.in"));
//! # let url = &format!("{}/v1/stream/shop/db", running.url);
//! # let queues = highwater_client::Server::new(&running.url)?.queues();
//! # queues.create("jobs")?;
//! let mut shop = db::open(url, "shop.db", &Options::default())?;
//! shop.execute("CREATE TABLE IF NOT EXISTS orders (item TEXT)", [])?;
//!
//! let order = shop.transaction()?;
//! order.execute("INSERT INTO orders VALUES ('tea')", [])?;
//! db::enqueue(&order, "jobs", &NewMessage::new("send the receipt"))?;
//! order.commit()?;
//! db::synced(&shop, Duration::from_secs(30))?;
//! # let wait = highwater_client::queue::Receive { wait_seconds: 60, ..Default::default() };
//! # assert_eq!(queues.receive("jobs", &wait)?[0].body, NewMessage::new("send the receipt").body);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

use crate::frontend::functions::{self, bind};
use crate::frontend::host::{self, VFS_NAME, entry};
use crate::frontend::vfs::failure::{Failure, take_cause};
use crate::remote::replicator::StreamError;
use crate::sys::ffi::api::EntryPoint;
use highwater_client::queue::Body;
use rusqlite::auto_extension::{RawAutoExtension, register_auto_extension};
use rusqlite::types::Value;
use rusqlite::{Connection, OpenFlags, params};
use serde::Serialize;
use serde_json::json;
use std::convert::Infallible;
use std::fmt::{self, Display};
use std::path::{Path, PathBuf};
use std::time::Duration;

pub use crate::commands::follow::Event;
pub use crate::local::engine::Role;
pub use crate::remote::restore::{RestoreMode, Restored};
pub use highwater_base::Millis;
pub use highwater_client::queue::NewMessage;
pub use rusqlite;

/// How to reach the server and open a database. The key, certificates and nodes default to the environment's.
#[derive(Clone, Default, Serialize)]
#[non_exhaustive]
pub struct Options {
    /// The API key.
    pub token: Option<String>,
    /// A file with the API key, which is read again when it changes.
    pub token_file: Option<PathBuf>,
    /// A PEM file of certificates to trust besides the system's.
    pub ca_file: Option<PathBuf>,
    /// The URLs of further nodes of the cluster.
    pub nodes: Option<Vec<String>>,
    /// Bytes of commits that may wait for the server before a write is refused; 64 MiB by default.
    pub max_pending_bytes: Option<u64>,
    /// The role to store with the file.
    pub role: Option<Role>,
}

/// Leaves out the key.
impl fmt::Debug for Options {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Options").field("nodes", &self.nodes).field("role", &self.role).finish_non_exhaustive()
    }
}

impl Options {
    /// The options of `highwater_bind`, so that every language opens a database in the same way.
    fn for_bind(&self) -> Result<bind::Options, Error> {
        let mut options = serde_json::to_value(self).map_err(Error::usage)?;
        options["open"] = true.into();
        Ok(bind::Options::parse(&options.to_string())?)
    }
}

/// Why a call failed. Converting a [`rusqlite::Error`] right away recovers the cause of a generic `disk I/O error`.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// An error of the extension.
    #[error("{code}: {message}")]
    #[non_exhaustive]
    Highwater {
        /// What to match on, such as `synced_timeout` or `fenced`.
        code: String,
        /// The explanation.
        message: String,
    },
    /// An error of SQLite itself.
    #[error(transparent)]
    Sqlite(rusqlite::Error),
}

impl Error {
    /// The extension's error code.
    #[must_use]
    pub fn code(&self) -> Option<&str> {
        match self {
            Self::Highwater { code, .. } => Some(code),
            Self::Sqlite(_) => None,
        }
    }

    fn coded(code: &str, error: &dyn Display) -> Self {
        let text = error.to_string();
        let message = text.strip_prefix(&format!("{code}: ")).unwrap_or(&text);
        Self::Highwater { code: code.to_owned(), message: message.to_owned() }
    }

    /// Errors pass through SQLite as `code: message`.
    fn parse(text: &str) -> Self {
        let (code, message) = text.split_once(": ").unwrap_or(("internal", text));
        Self::Highwater { code: code.to_owned(), message: message.to_owned() }
    }

    fn usage(message: impl Display) -> Self {
        Self::Highwater { code: "usage".to_owned(), message: message.to_string() }
    }
}

impl From<rusqlite::Error> for Error {
    fn from(error: rusqlite::Error) -> Self {
        let rusqlite::Error::SqliteFailure(failure, message) = &error else { return Self::Sqlite(error) };
        let message = message.as_deref().unwrap_or_default();
        if let Some(refusal) = message.strip_prefix("automatic extension loading failed: highwater: ") {
            return Self::parse(refusal);
        }
        take_cause(failure.extended_code, message).map_or(Self::Sqlite(error), |cause| Self::parse(&cause))
    }
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Self {
        Self::parse(&failure.text)
    }
}

impl From<StreamError> for Error {
    fn from(error: StreamError) -> Self {
        Self::coded(error.code(), &error)
    }
}

/// Opens the database of the stream at `url`, after binding, restoring or catching up `path` as needed.
///
/// A file that is already bound opens without the server.
/// # Errors
/// [`Error`].
pub fn open(url: &str, path: impl AsRef<Path>, options: &Options) -> Result<Connection, Error> {
    let path = absolute(path.as_ref())?;
    // SAFETY: both types are SQLite's entry point, and it opens and closes no connection. SQLite ignores a repetition.
    unsafe { register_auto_extension(std::mem::transmute::<EntryPoint, RawAutoExtension>(entry::auto_extension)) }?;
    // SQLite looks up the VFS before it runs the entry point that registers it.
    Connection::open_in_memory()?;
    let options = options.for_bind()?;
    bind::leave_capture(&path, url).map_err(|error| Error::coded(error.code(), &error))?;
    bind::prepare(&path, url, options)?;
    Ok(Connection::open_with_flags_and_vfs(path, OpenFlags::default(), VFS_NAME)?)
}

/// Waits until the server has every earlier commit. It does not commit.
/// # Errors
/// `synced_timeout`, after which replication continues, or the reason why the database has stopped.
pub fn synced(connection: &Connection, timeout: Duration) -> Result<(), Error> {
    let path = connection.path().ok_or_else(|| Error::usage("the database's path is not UTF-8"))?;
    Ok(functions::synced::synced(Path::new(path), timeout, &|| false)?)
}

/// Adds a message to the current transaction. It reaches the queue only if that commits and is replicated.
/// # Errors
/// The message is invalid, or SQLite cannot insert it.
pub fn enqueue(connection: &Connection, queue: &str, message: &NewMessage) -> Result<(), Error> {
    const INSERT: &str = r#"INSERT INTO main.highwater_outbox
        (queue, body, "key", "group", priority, attributes, delay_seconds, ttl_seconds) VALUES (?, ?, ?, ?, ?, ?, ?, ?)"#;
    let NewMessage { body, key, group, priority, delay_seconds, ttl_seconds, attributes } = message;
    let body = match body {
        Body::Text(text) => Value::Text(text.clone()),
        Body::Base64(_) => Value::Blob(body.to_bytes().ok_or_else(|| Error::usage("the body is not valid base64"))?),
    };
    // An outbox job is always kept as a follow-up.
    let mut attributes = attributes.clone();
    attributes.remove(highwater_api::messages::FOLLOW_UP_ATTRIBUTE);
    let attributes = (!attributes.is_empty()).then(|| json!(attributes).to_string());
    // Checked each time, because a rollback can remove the table again.
    if !connection.table_exists(Some("main"), "highwater_outbox")? {
        connection.query_row("SELECT highwater_create_outbox()", [], |_| Ok(()))?;
    }
    let row = params![queue, body, key, group, priority, attributes, delay_seconds, ttl_seconds];
    connection.prepare_cached(INSERT)?.execute(row)?;
    Ok(())
}

/// Restores the database at `url` to the unused `path`: its latest commit, or an earlier one.
/// # Errors
/// [`Error`]. Nothing is left at `path`.
pub fn restore(url: &str, path: impl AsRef<Path>, mode: RestoreMode, options: &Options) -> Result<Restored, Error> {
    let path = absolute(path.as_ref())?;
    let client = options.for_bind()?.client();
    Ok(crate::remote::restore::restore_as(host::registry().disk(), url, &path, mode, client, &mut |_| ())?)
}

/// Keeps a plain SQLite file equal to the database at `url`, for other programs to read. It blocks its thread.
///
/// To read a replica in this program, [`open`] it with [`Role::Replica`] instead.
/// # Errors
/// Returns only for an error that waiting does not fix.
pub fn follow(
    url: &str,
    path: impl AsRef<Path>,
    options: &Options,
    mut report: impl FnMut(Event),
) -> Result<Infallible, Error> {
    let path = absolute(path.as_ref())?;
    let Err(error) =
        crate::commands::follow::follow(host::registry().disk(), url, &path, options.for_bind()?.client(), &mut report);
    Err(error.into())
}

/// The warnings since the last call, such as stalled replication or commits that were set aside. Log them regularly.
#[must_use]
pub fn notices() -> Vec<String> {
    host::registry().notices(false)
}

fn absolute(path: &Path) -> Result<PathBuf, Error> {
    if path.to_str().is_none_or(|text| text == ":memory:" || text.starts_with("file:")) {
        return Err(Error::usage(format!("the path must be a file name in UTF-8, not {}", path.display())));
    }
    std::path::absolute(path).map_err(Error::usage)
}
