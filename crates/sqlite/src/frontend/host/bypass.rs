//! Reports a connection that opened a bound database without the extension's VFS. Its writes would not be replicated.

use crate::frontend::vfs::file;
use crate::local::engine::Layout;
use crate::sys::ffi::{Api, Connection, code};
use crate::sys::guard::lock;
use std::collections::BTreeSet;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

/// `highwater db exec --adopt` sets it to the database whose changes it replicates after its command.
pub const ADOPTING_VARIABLE: &str = "HIGHWATER_ADOPTING";

/// Only warns, because a connection may bypass the extension on purpose before `highwater db adopt`.
///
/// # Safety
/// `connection` is open.
pub(crate) unsafe fn warn(api: Api, connection: *mut Connection) {
    // SAFETY: the caller's promise.
    if let Some(path) = unsafe { bypassed_database(api, connection) } {
        report(api, &path);
    }
}

/// # Safety
/// `connection` is open.
unsafe fn bypassed_database(api: Api, connection: *mut Connection) -> Option<PathBuf> {
    // SAFETY: the caller's promise.
    let path = unsafe {
        let path = api.main_path(connection);
        if path.is_empty() || file::is_ours(api.main_file(connection)) || api.is_read_only(connection) {
            return None;
        }
        path
    };
    let Layout { database, meta, .. } = Layout::of(Path::new(&path));
    let is_adopted = || std::env::var_os(ADOPTING_VARIABLE).is_some_and(|adopted| adopted == database);
    // Another VFS may be stacked on ours. If not, this process has stock SQLite locked out.
    let is_attached = || super::registry().find(&database).is_some();
    (meta.exists() && !is_adopted() && !is_attached()).then_some(database)
}

/// Uses standard error too, because few applications read SQLite's log. Each text appears once in a process.
fn report(api: Api, path: &Path) {
    static REPORTED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    let text = format!(
        "highwater: a connection opened {} without the extension's VFS, so its writes are not replicated. Load the \
         extension on a :memory: connection first, and then open the file with vfs=highwater or \
         HIGHWATER_DEFAULT_VFS=1. Or run the program without the extension under `highwater db exec --capture`",
        path.display()
    );
    if lock(&REPORTED).insert(text.clone()) {
        api.log(code::READONLY, &text);
        drop(writeln!(std::io::stderr(), "{text}"));
    }
}
