//! Sends a database's outbox from a command, which has no SQLite of its own and so loads the system's.

use crate::formats::meta::MetaFile;
use crate::frontend::host::{self, Host, VFS_NAME};
use crate::frontend::vfs::database::Database;
use crate::frontend::vfs::registry::Settings;
use crate::local::engine::Layout;
use crate::local::engine::Role;
use crate::local::outbox::detect::file_may_have_outbox;
use crate::local::outbox::{schema::Stamp, state};
use crate::local::shared::leftover_outbox_commit;
use crate::sys::ffi::api::EntryPoint;
use crate::sys::ffi::{Api, Connection, code};
use highwater_client::Nodes;
use highwater_disk::{Disk, OpenMode};
use std::ffi::{CStr, c_char, c_int, c_void};
use std::io;
use std::path::Path;
use std::sync::OnceLock;
use std::time::Duration;
use thiserror::Error;

/// On macOS it is Homebrew's, because Apple's SQLite does not support extensions.
const LIBRARY: &CStr = match (cfg!(target_os = "macos"), cfg!(target_arch = "aarch64")) {
    (true, true) => c"/opt/homebrew/opt/sqlite/lib/libsqlite3.dylib",
    (true, false) => c"/usr/local/opt/sqlite/lib/libsqlite3.dylib",
    (false, _) => c"libsqlite3.so.0",
};

/// Why outbox messages may be unsent. They stay in the table.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum OutboxError {
    /// The database does not open, for this reason.
    #[error("the outbox was not sent: {0}")]
    Open(String),
    /// There is no SQLite library to read the table with.
    #[error(
        "outbox_unsent: the outbox may hold unsent messages, and reading it needs libsqlite3.so.0 of version 3.40.1 or \
         later. Install it (Debian: libsqlite3-0) and run `highwater db push`, or start the application again"
    )]
    NoSqlite,
    /// The time ran out, or a queue rejects its messages. The text says what is unsent and why.
    #[error("outbox_unsent: {0}. They stay in the outbox; fix the cause and run `highwater db push`")]
    Unsent(String),
}

/// What the files of a database say about its outbox, without reading the table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum OutboxState {
    /// There is no outbox, or nothing to send.
    Sent,
    /// Messages are unsent.
    Unsent,
    /// Commits may have inserted messages since the table was last read.
    Unread,
}

/// The state of the outbox of a database whose last commit is `last_lsn`. It may open the database file.
/// # Errors
/// An I/O error, or a corrupt `meta`.
pub fn outbox_state(disk: &dyn Disk, path: &Path, last_lsn: u64) -> io::Result<OutboxState> {
    let layout = Layout::of(path);
    if Role::read(disk, &layout).is_ok_and(|role| role == Role::Replica) {
        // Its rows are the writer's to send.
        return Ok(OutboxState::Sent);
    }
    let (_, meta) = MetaFile::open(disk.open(&layout.meta, OpenMode::Read)?).map_err(io::Error::other)?;
    let changed_commit = leftover_outbox_commit(disk, &layout.shared());
    let Some(machine) = state::read(disk, &layout.outbox(), &Stamp::source_of(meta.binding.lineage)) else {
        let may_have_outbox = match changed_commit {
            Some(commit) => commit != 0,
            // The table may exist only in the log.
            None => meta.checkpoint.lsn < last_lsn || file_may_have_outbox(disk, &layout.database).unwrap_or(false),
        };
        return Ok(if may_have_outbox { OutboxState::Unread } else { OutboxState::Sent });
    };
    Ok(match machine.last_id_at(changed_commit.unwrap_or(last_lsn).min(last_lsn)) {
        None => OutboxState::Unread,
        Some(_) if machine.is_enabled() && !machine.backlogs().is_empty() => OutboxState::Unsent,
        Some(_) => OutboxState::Sent,
    })
}

/// Sends the rows that are in the outbox now, and returns how many their queues confirmed. The application may be
/// running. The key and certificates come from the environment. `progress` gets the number of rows left.
/// # Errors
/// See [`OutboxError`].
pub fn push_outbox(
    path: &Path,
    nodes: Option<Nodes>,
    timeout: Option<Duration>,
    progress: &mut dyn FnMut(u64),
) -> Result<u64, OutboxError> {
    let registry = host::registry();
    let settings = Settings { sync_close_ms: Some(0), ..Settings::default() };
    let database = registry.open(path, &settings).map_err(|failure| OutboxError::Open(failure.text))?;
    let result = send(&database, nodes, timeout.unwrap_or(Duration::MAX), progress);
    registry.close_and_forget(&database);
    result
}

fn send(
    database: &Database,
    nodes: Option<Nodes>,
    timeout: Duration,
    progress: &mut dyn FnMut(u64),
) -> Result<u64, OutboxError> {
    let Some(relay) = database.relay.get().filter(|_| database.outbox.is_used()) else { return Ok(0) };
    if let Some(nodes) = nodes {
        relay.set_nodes(nodes);
    }
    relay.activate(system_sqlite().ok_or(OutboxError::NoSqlite)?, VFS_NAME);
    relay.drain(timeout, progress).map_err(|unsent| OutboxError::Unsent(unsent.description))?;
    Ok(relay.sent_rows())
}

/// A SQLite library that has our VFS: the program's own, or else the system's.
pub(crate) fn system_sqlite() -> Option<Api> {
    static API: OnceLock<Option<Api>> = OnceLock::new();
    *API.get_or_init(|| {
        let host = Host::numbered(0).or_else(|| {
            load_library()?;
            Host::numbered(0)
        })?;
        host.api.is_threadsafe().then_some(host.api)
    })
}

/// Loads the library and opens a connection, at which SQLite calls our entry point.
fn load_library() -> Option<()> {
    type Register = unsafe extern "C" fn(EntryPoint) -> c_int;
    type Open = unsafe extern "C" fn(*const c_char, *mut *mut Connection) -> c_int;
    type Close = unsafe extern "C" fn(*mut Connection) -> c_int;
    // SAFETY: these are the signatures in `sqlite3.h`, and the library is never unloaded.
    unsafe {
        let library = libc::dlopen(LIBRARY.as_ptr(), libc::RTLD_NOW);
        if library.is_null() {
            return None;
        }
        let symbol = |name: &CStr| Some(libc::dlsym(library, name.as_ptr())).filter(|symbol| !symbol.is_null());
        let register = std::mem::transmute::<*mut c_void, Register>(symbol(c"sqlite3_auto_extension")?);
        let open = std::mem::transmute::<*mut c_void, Open>(symbol(c"sqlite3_open")?);
        let close = std::mem::transmute::<*mut c_void, Close>(symbol(c"sqlite3_close")?);
        register(host::entry::auto_extension);
        let mut connection = std::ptr::null_mut();
        let opened = open(c":memory:".as_ptr(), &raw mut connection);
        close(connection);
        (opened == code::OK).then_some(())
    }
}
